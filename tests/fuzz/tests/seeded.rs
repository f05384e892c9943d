//! Runs each target on its seeds and on a fixed number of mutations, which are the same in every run.

use std::path::Path;

/// Xorshift64.
struct Random(u64);

impl Random {
    /// A number up to `most`.
    fn up_to(&mut self, most: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % (most as u64 + 1)) as usize
    }

    fn pick<'a, T>(&mut self, list: &'a [T]) -> &'a T {
        &list[self.up_to(list.len() - 1)]
    }
}

/// Edges of numbers, paths and encodings.
const WORDS: &[&[u8]] = &[
    b"\0",
    b"\xff",
    b"\x80",
    b"\n",
    b"\r\n",
    b"\xc3\xa9",
    b"../",
    b"/",
    b"-",
    b"0",
    b"77777777777",
    b"9223372036854775807",
];

fn mutate(input: &mut Vec<u8>, seeds: &[Vec<u8>], random: &mut Random) {
    let mut at = random.up_to(input.len());
    // Most bytes of an archive are padding.
    for _ in 0..8 {
        if input.get(at) == Some(&0) {
            at = random.up_to(input.len());
        }
    }
    let piece = match random.up_to(2) {
        0 => vec![input.get(at).unwrap_or(&0) ^ (1 << random.up_to(7))],
        1 => random.pick(WORDS).to_vec(),
        _ => {
            let seed = random.pick(seeds);
            seed.iter().skip(random.up_to(seed.len())).take(1 + random.up_to(32)).copied().collect()
        }
    };
    let end = input.len().min(at + piece.len());
    match random.up_to(7) {
        0 => input.truncate(at),
        1 => drop(input.drain(at..end)),
        2 | 3 => drop(input.splice(at..at, piece)),
        // Keeps the offsets of binary formats.
        _ => drop(input.splice(at..end, piece)),
    }
}

fn check(name: &str, mutations: usize) {
    let target = orch_fuzz::target(name);
    let run = |input: &[u8]| {
        std::panic::catch_unwind(|| (target.run)(input)).unwrap_or_else(|_| {
            let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("fuzz-{name}"));
            std::fs::write(&path, input).expect("cargo's folder is writable");
            panic!("{name} fails on the input in {}: {}", path.display(), input.escape_ascii())
        })
    };
    let seeds = (target.seeds)();
    let refused: Vec<_> = (0..seeds.len()).filter(|number| !run(&seeds[*number])).collect();
    assert!(refused.is_empty(), "{name} refuses its seeds {refused:?}");
    let mut random = Random(0x9e37_79b9_7f4a_7c15);
    let mut accepted = 0;
    for _ in 0..mutations {
        let mut input = random.pick(&seeds).clone();
        for _ in 0..=random.up_to(2) {
            mutate(&mut input, &seeds, &mut random);
        }
        accepted += usize::from(run(&input));
    }
    assert!(accepted > 0, "no mutation gets past the parser of {name}, so its properties are not tested");
}

// Each number of mutations takes a few seconds in a debug build.

#[test]
fn tar_reader_survives_mutations() {
    check("tar", 5000);
}

#[test]
fn extraction_survives_mutations() {
    orch_test_needs::root();
    check("extract", 1000);
}

#[test]
fn layers_survive_mutations() {
    orch_test_needs::root();
    check("layers", 300);
}

#[test]
fn image_archives_survive_mutations() {
    orch_test_needs::root();
    check("image_archive", 300);
}

#[test]
fn grpc_framing_survives_mutations() {
    check("grpc", 20_000);
}

#[test]
fn templates_survive_mutations() {
    check("template", 10_000);
}

#[test]
fn seccomp_profiles_survive_mutations() {
    check("seccomp", 20_000);
}

#[test]
fn interpolation_survives_mutations() {
    check("interpolation", 1000);
}

#[test]
fn env_files_survive_mutations() {
    check("env_file", 1000);
}

#[test]
fn log_files_survive_mutations() {
    check("log_file", 2000);
}

#[test]
fn control_log_survives_mutations() {
    check("control_log", 3000);
}

#[test]
fn control_records_survive_mutations() {
    check("control_records", 1000);
}

#[test]
fn dockerfiles_survive_mutations() {
    check("dockerfile", 5000);
}

#[test]
fn ignore_files_survive_mutations() {
    check("ignore_file", 20_000);
}

#[test]
fn requests_survive_mutations() {
    check("request", 50_000);
}

#[test]
fn no_reading_of_a_path_passes_a_guard() {
    check("request_path", 3000);
}

#[test]
fn streams_of_clients_survive_mutations() {
    check("request_stream", 10_000);
}

#[test]
fn held_packets_survive_mutations() {
    check("syn", 20_000);
}
