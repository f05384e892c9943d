//! Identifies the request that proposes a command, so that a repeated request is carried out only once.
//!
//! The server gives a request a [number](Number) and runs its handler [within it](within). The log then identifies each command that the
//! handler proposes through [`Control::propose`](crate::Control::propose) by that number, the command's kind, and its position among those
//! of that kind. So a second run of the handler does not repeat the changes of the first, even if it has more or less to prepare: it may
//! report the host's routes, or find a network created. Tasks that a handler spawns are not included.

use std::collections::BTreeMap;

use orch_api::tls::digest;
use orch_core::{Command, Initiator};
use parking_lot::Mutex;

use crate::random::random;

tokio::task_local! {
    static CURRENT_REQUEST: Current;
}

/// The request whose handler runs.
struct Current {
    number: Number,
    /// How many numbers each kind has got.
    counts: Mutex<BTreeMap<Option<Vec<u8>>, u64>>,
    initiator: Option<Initiator>,
}

/// Identifies a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Number(u64);

impl Number {
    /// A new, unique number.
    pub(crate) fn new() -> Self {
        Self(random())
    }

    /// The number of a named request: the same for the same caller and name, at any manager.
    pub(crate) fn named(caller: &str, name: &[u8]) -> Self {
        let digest = digest(&[caller.as_bytes(), b"\0", name].concat());
        Self(digest.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }
}

impl std::fmt::Display for Number {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl std::str::FromStr for Number {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

/// Runs a handler as the request with this number, for the one who has sent it.
pub(crate) async fn within<F: Future>(number: Number, initiator: Option<Initiator>, handler: F) -> F::Output {
    CURRENT_REQUEST.scope(Current { number, counts: Mutex::default(), initiator }, handler).await
}

/// The name of a command's variant in the log, which no version changes.
pub(crate) fn kind_of(command: &Command) -> Vec<u8> {
    let mut head = [0; 64];
    // It fails when the buffer is full, long after the name.
    let _ = serde_json::to_writer(&mut head[..], command);
    head.into_iter().take_while(|byte| *byte != b':').collect()
}

/// The present request's next number of a kind; `None` outside of a request. Those without a kind count up from the request's own number.
pub(crate) fn next(kind: impl FnOnce() -> Option<Vec<u8>>) -> Option<u64> {
    let next = |current: &Current| {
        let kind = kind();
        let first = kind.as_ref().map_or(current.number, |kind| Number::named(&current.number.to_string(), kind));
        let mut counts = current.counts.lock();
        let count = counts.entry(kind).or_default();
        first.0.wrapping_add(std::mem::replace(count, *count + 1))
    };
    CURRENT_REQUEST.try_with(next).ok()
}

/// Who has sent the present request; `None` outside of a request.
pub(crate) fn initiator() -> Option<Initiator> {
    CURRENT_REQUEST.try_with(|current| current.initiator.clone()).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn repeated_handler_proposes_under_the_same_numbers() {
        let handler = || async { [next(|| None), next(|| None)] };
        let number = Number::new();
        let first = within(number, None, handler()).await;
        assert_eq!(first, within(number, None, handler()).await);
        assert_ne!(first[0], first[1]);
        assert_ne!(first, within(Number::new(), None, handler()).await);
        assert_eq!(next(|| None), None);
    }

    #[tokio::test]
    async fn commands_of_other_kinds_do_not_change_a_number() {
        let of_volume = |name: &str| next(|| Some(kind_of(&Command::RemoveVolume { name: name.repeat(100) })));
        let of_network = || next(|| Some(kind_of(&Command::RemoveNetwork { name: "a".into() })));
        let number = Number::new();
        let [other, first, second] =
            within(number, None, async { [of_network(), of_volume("a"), of_volume("b")] }).await;
        assert_eq!(within(number, None, async { [of_volume("c"), of_volume("c")] }).await, [first, second]);
        assert!(other != first && first != second);
    }

    #[test]
    fn request_names_are_scoped_to_their_caller() {
        assert_eq!(Number::named("a", b"x"), Number::named("a", b"x"));
        assert_ne!(Number::named("a", b"x"), Number::named("b", b"x"));
        let number = Number::new();
        assert_eq!(number.to_string().parse(), Ok(number));
    }
}
