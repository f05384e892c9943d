//! Dockerfiles and ignore files.

use std::collections::BTreeMap;

use orch_dockerfile::evaluate::{BaseImage, Evaluation, Request, evaluate};
use orch_dockerfile::ignore::Ignore;
use orch_dockerfile::parse::parse;

use crate::input::texts;

/// No text makes the parser or the evaluation panic or hang.
pub(crate) fn run(input: &[u8]) -> bool {
    let Ok(dockerfile) = parse(input) else { return false };
    let request = Request::default();
    match evaluate(&dockerfile, &request, &BTreeMap::new()) {
        Ok(Evaluation::NeedsImages(wanted)) => {
            let images = wanted.into_iter().map(|image| (image, BaseImage::default())).collect();
            evaluate(&dockerfile, &request, &images).is_ok()
        }
        other => other.is_ok(),
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    texts(&[
        "ARG V=1\nFROM a:${V} AS one\nENV A=\"b c\" D=${A:-e}\nWORKDIR /w\nRUN --mount=type=cache,target=/c a \\\n b\n\
         FROM scratch\nCOPY --from=one --chown=1:2 --chmod=644 /w /x\nCMD [\"a\", \"b\"]\n",
        "# escape=`\nFROM a\nRUN <<-END\n\ta $B\n\tEND\nCOPY <<\"E\" /f\ntext\nE\nADD a* /b/\nUSER 1:2\nEXPOSE 80 53/udp\n",
        "FROM a\nARG P=a.b\nLABEL l=${P%.*} m=${P/a/b}\nHEALTHCHECK --interval=1s CMD a\nVOLUME /v\nSTOPSIGNAL TERM\n\
         SHELL [\"sh\", \"-c\"]\nONBUILD RUN a\nENTRYPOINT a\n",
    ])
}

/// The first line is a path, the rest an ignore file. A line decides each exclusion.
pub(crate) fn ignore_file(input: &[u8]) -> bool {
    let mut lines = input.splitn(2, |byte| *byte == b'\n');
    let (path, patterns) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    let Some(ignore) = str::from_utf8(patterns).ok().and_then(|text| Ignore::parse(text).ok()) else { return false };
    assert!(!ignore.excludes(path) || ignore.deciding_line(path).is_some(), "a line decides what is excluded");
    ignore.may_include_below(path);
    true
}

pub(crate) fn ignore_file_seeds() -> Vec<Vec<u8>> {
    texts(&["a/b/c.log\n# note\n**/*.log\n!a/b\n", "é/x1\n/?/[a-z][^b]\n./a/../\\*\n!**\n"])
}
