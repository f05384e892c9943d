//! Runs the target `$FUZZ_TARGET` under libFuzzer, after it has put the target's seeds into the folder `corpus`.
#![no_main]
#![forbid(unsafe_code)]

use std::sync::LazyLock;

use orch_fuzz::Target;

static TARGET: LazyLock<&Target> =
    LazyLock::new(|| orch_fuzz::target(&std::env::var("FUZZ_TARGET").unwrap_or_default()));

fn write_seeds() {
    for (number, seed) in (TARGET.seeds)().iter().enumerate() {
        std::fs::write(format!("corpus/seed-{number}"), seed).expect("tests/fuzz/run has made the folder");
    }
}

libfuzzer_sys::fuzz_target!(init: write_seeds(), |input: &[u8]| {
    (TARGET.run)(input);
});
