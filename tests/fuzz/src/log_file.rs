//! The log files of a container.

use std::fs::{self, File};
use std::path::Path;

use orch_engine::logs::entry::{LogLine, decode, encode};
use orch_engine::logs::reader::{LogQuery, LogReader};
use orch_engine::logs::writer::{LogWriter, MAX_LINE_BYTES};
use orch_engine::logs::{LogPlan, Stream, file_name};

use crate::input::{SEPARATOR, choice, parts};
use crate::scratch::Scratch;

fn read(folder: &Path, query: LogQuery) -> Vec<LogLine> {
    let reader = LogReader::open(folder, query, || true).expect("the files are readable");
    reader.collect::<Result<_, _>>().expect("no content is an error")
}

/// Each part of the input is a file, the newest first. Damage costs only its own line, `--tail` yields a suffix, and a cut log a prefix.
pub(crate) fn run(input: &[u8]) -> bool {
    let (scratch, files) = (Scratch::new(), parts(input));
    let (folder, files) = (scratch.inside(), &files[..files.len().min(3)]);
    let write = |age, bytes: &[u8]| fs::write(folder.join(file_name(age)), bytes).expect("the folder is writable");
    (0..).zip(files).for_each(|(age, bytes)| write(age, bytes));

    let all = read(&folder, LogQuery::default());
    let lines = files.iter().rev().flat_map(|file| file.split_inclusive(|byte| *byte == b'\n'));
    let valid: Vec<_> = lines.filter_map(|line| decode(line.strip_suffix(b"\n")?)).collect();
    assert_eq!(all, valid, "the reader finds each valid line");
    for line in &all {
        let mut written = Vec::new();
        encode(&mut written, line.time, line.stream, line.text.as_bytes());
        assert_eq!(decode(&written).as_ref(), Some(line), "an entry is read as it was written");
    }

    let count = |lines: &[LogLine]| {
        lines.split_last().map_or(0, |(_, before)| 1 + before.iter().filter(|line| !line.is_partial()).count())
    };
    let wanted = choice(input, 4);
    let tail = read(&folder, LogQuery { tail: Some(wanted as u64), ..LogQuery::default() });
    assert!(all.ends_with(&tail), "the tail is a suffix");
    assert_eq!(count(&tail), wanted.min(count(&all)), "lines of the tail");

    write(0, &files[0][..choice(input, files[0].len())]);
    assert!(all.starts_with(&read(&folder, LogQuery::default())), "a cut log yields a prefix");
    assert_output_is_kept(input);
    !all.is_empty()
}

/// The input as a container's output: the log has all of it.
fn assert_output_is_kept(input: &[u8]) {
    // Now and then, enough for a line in parts.
    let times = if choice(input, 30) == 0 { 1 + 2 * MAX_LINE_BYTES / input.len().max(1) } else { 1 };
    let (scratch, output) = (Scratch::new(), input.repeat(times));
    let folder = File::open(scratch.inside()).expect("the folder exists");
    let plan = LogPlan { none: false, max_size: 0, max_file: 1, joined: choice(input, 1) == 1 };
    let (mut writer, mut buffer) = (LogWriter::new(folder.into(), plan), Vec::new());
    for piece in output.chunks(1 + choice(input, output.len())) {
        writer.take(Stream::Stdout, piece, 0, &mut buffer);
    }
    writer.end(Stream::Stdout, &mut buffer);
    let kept: String = read(&scratch.inside(), LogQuery::default()).into_iter().map(|line| line.text).collect();
    assert_eq!(kept, String::from_utf8_lossy(&output), "the log has the output");
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut own = Vec::new();
    encode(&mut own, 1_700_000_000_123_456_789, Stream::Stdout, b"one \"\\\t\x01\xff\n");
    encode(&mut own, -1, Stream::Stderr, "part é".as_bytes());
    encode(&mut own, 0, Stream::Stderr, b"rest\n");
    let docker = b"{\"log\":\"a\\u003c\\n\",\"stream\":\"stdout\",\"attrs\":{},\"time\":\"2024-02-29T23:59:59.5Z\"}\n";
    vec![own.clone(), docker.to_vec(), [&own[..], b"damaged\n{\"log\":", docker].join(SEPARATOR)]
}
