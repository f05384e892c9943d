//! Waiting for a condition, with a timeout.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// The pause between two polls is this part of the time waited so far. Most polls run a command, so a long wait at a fixed short interval
/// would take the CPU from what it waits for.
const POLL_PAUSE_DIVISOR: u32 = 8;
const MIN_POLL_PAUSE: Duration = Duration::from_millis(10);
const MAX_POLL_PAUSE: Duration = Duration::from_millis(200);

/// How long most operations may take on a slow, loaded machine. Catches hangs; promises no speed. Other limits derive from it.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls `condition` until it returns a value, and returns that value; its error describes the last state.
///
/// # Panics
/// When the timeout expires first, with the last error.
#[track_caller]
pub fn eventually<T, E: Display>(timeout: Duration, what: &str, mut condition: impl FnMut() -> Result<T, E>) -> T {
    let began = Instant::now();
    loop {
        match condition() {
            Ok(value) => {
                note_long_wait(what, began);
                return value;
            }
            Err(seen) if began.elapsed() >= timeout => panic!("{what}: not within {timeout:?}; last seen: {seen}"),
            Err(_) => std::thread::sleep((began.elapsed() / POLL_PAUSE_DIVISOR).clamp(MIN_POLL_PAUSE, MAX_POLL_PAUSE)),
        }
    }
}

/// Waits until `condition` holds.
///
/// # Panics
/// When the timeout expires first.
#[track_caller]
pub fn until(timeout: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    eventually(timeout, what, || if condition() { Ok(()) } else { Err("it does not hold") });
}

/// A longer wait is probably one for a timer of the product.
const LONG_WAIT: Duration = Duration::from_secs(3);

/// Shows readers of `--no-capture` where a scenario spends its time.
pub(crate) fn note_long_wait(what: &str, begun: Instant) {
    if begun.elapsed() >= LONG_WAIT {
        print_duration(&format!("waited for `{what}`"), begun);
    }
}

/// Prints how long something took since `begun`, for readers of `--no-capture`. Tests assert no durations.
pub fn print_duration(what: &str, begun: Instant) {
    print_note(&format!("{what}: {:.2} s", begun.elapsed().as_secs_f64()));
}

/// Prints an observation for readers of `--no-capture`.
pub fn print_note(what: &str) {
    println!("seen: {what}");
}
