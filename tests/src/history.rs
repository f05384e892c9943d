//! Histories of concurrent client calls, and a check that they are linearizable.
//!
//! Each key is a register with a version: a write makes its value the next version, a read returns value and version. A history is
//! linearizable (Herlihy and Wing, 1990) when every call can be assigned one moment between its begin and its end such that executing the
//! calls one after the other at these moments gives the recorded responses. The search is that of Wing and Gong (1993) with Lowe's cache
//! (2017) of visited states: the set of executed calls and the state after them. Registers are independent, so each is searched separately.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::time::Duration;

/// The state of a register: version and value.
pub type RegisterState = (u64, String);

/// An operation with its response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Writes this value as the next version.
    Write(String),
    /// Reads; the register had this state.
    Read(RegisterState),
}

/// One call of one client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The register.
    pub key: String,
    /// The operation.
    pub operation: Operation,
    /// When it was sent, since the begin of the history.
    pub begun: Duration,
    /// When the response arrived; `None` = never: a write may have been executed at any later time, or not at all.
    pub ended: Option<Duration>,
    /// The client and the host it called, for messages.
    pub by: String,
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ended = self.ended.map_or("no response".to_owned(), |ended| format!("{:.3}", ended.as_secs_f64()));
        write!(f, "{:.3} – {ended} {}: ", self.begun.as_secs_f64(), self.by)?;
        match &self.operation {
            Operation::Write(value) => write!(f, "write {value}"),
            Operation::Read((version, value)) => write!(f, "read version {version}, {value}"),
        }
    }
}

/// The order of a register's writes that explains all responses: version → value.
pub type Order = BTreeMap<u64, String>;

/// A register whose history is not linearizable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotLinearizable {
    /// The register.
    pub key: String,
    /// The state after the longest order that was found.
    pub state: RegisterState,
    /// The calls of which one would have to be next, though none can be.
    pub candidates: Vec<Call>,
}

impl fmt::Display for NotLinearizable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: after version {}, {}, none of these can have been next:", self.key, self.state.0, self.state.1)?;
        self.candidates.iter().try_for_each(|call| write!(f, "\n  {call}"))
    }
}

/// Searches an order of all calls of each key; `first` is the initial state of every register.
///
/// # Errors
/// The first key without such an order.
pub fn linearize(calls: &[Call], first: &RegisterState) -> Result<BTreeMap<String, Order>, NotLinearizable> {
    let mut keys: BTreeMap<&str, Vec<&Call>> = BTreeMap::new();
    for call in calls {
        keys.entry(&call.key).or_default().push(call);
    }
    let each = keys.into_iter().map(|(key, calls)| {
        let order = Search::new(calls, first).run().map_err(|(state, candidates)| {
            let candidates = candidates.into_iter().cloned().collect();
            NotLinearizable { key: key.to_owned(), state, candidates }
        })?;
        Ok((key.to_owned(), order))
    });
    each.collect()
}

/// The set of executed calls, as bits.
type Executed = Vec<u64>;

/// The search for one register.
struct Search<'a> {
    /// Sorted by their begin.
    calls: Vec<&'a Call>,
    first: RegisterState,
    tried: HashSet<(Executed, RegisterState)>,
    /// The longest order so far: number of calls, state after them, and the calls of which none could follow.
    best: (usize, RegisterState, Vec<&'a Call>),
}

/// A node of the search: the executed calls, and the candidates for the next one.
struct Place {
    executed: Executed,
    /// Number of executed calls that have a response.
    answered: usize,
    /// All calls before this one are executed.
    from: usize,
    state: RegisterState,
    next: Vec<usize>,
}

fn has(executed: &Executed, call: usize) -> bool {
    executed[call / 64] >> (call % 64) & 1 == 1
}

impl<'a> Search<'a> {
    fn new(mut calls: Vec<&'a Call>, first: &RegisterState) -> Self {
        // A read without a response constrains nothing.
        calls.retain(|call| call.ended.is_some() || matches!(call.operation, Operation::Write(_)));
        calls.sort_by_key(|call| call.begun);
        Self { calls, first: first.clone(), tried: HashSet::new(), best: (0, first.clone(), Vec::new()) }
    }

    fn run(mut self) -> Result<Order, (RegisterState, Vec<&'a Call>)> {
        let all = self.calls.iter().filter(|call| call.ended.is_some()).count();
        let executed = vec![0; self.calls.len().div_ceil(64)];
        let start = Place { executed, answered: 0, from: 0, state: self.first.clone(), next: Vec::new() };
        let mut path = vec![self.enter(start)];
        while let Some(place) = path.last_mut() {
            if place.answered == all {
                return Ok(path.into_iter().map(|place| place.state).collect());
            }
            let Some(call) = place.next.pop() else {
                path.pop();
                continue;
            };
            let Operation::Write(value) = &self.calls[call].operation else { continue };
            let state = (place.state.0 + 1, value.clone());
            let (executed, answered, from) = (place.executed.clone(), place.answered, place.from);
            let mut next = Place { executed, answered, from, state, next: Vec::new() };
            self.execute(&mut next, call);
            let next = self.enter(next);
            if self.tried.insert((next.executed.clone(), next.state.clone())) {
                path.push(next);
            }
        }
        let (_, state, candidates) = self.best;
        Err((state, candidates))
    }

    fn execute(&self, place: &mut Place, call: usize) {
        place.executed[call / 64] |= 1 << (call % 64);
        place.answered += usize::from(self.calls[call].ended.is_some());
        while place.from < self.calls.len() && has(&place.executed, place.from) {
            place.from += 1;
        }
    }

    /// Executes every possible read that matches the present state, since reads change nothing; then collects the writes that may be next:
    /// those that began before the earliest end of all remaining calls.
    fn enter(&mut self, mut place: Place) -> Place {
        loop {
            let mut until = Duration::MAX;
            let (mut next, mut read) = (Vec::new(), None);
            for (call, &found) in self.calls.iter().enumerate().skip(place.from) {
                if has(&place.executed, call) {
                    continue;
                }
                if found.begun > until {
                    break;
                }
                until = until.min(found.ended.unwrap_or(Duration::MAX));
                next.push(call);
                if found.operation == Operation::Read(place.state.clone()) {
                    read = Some(call);
                    break;
                }
            }
            if let Some(read) = read {
                self.execute(&mut place, read);
                continue;
            }
            if place.answered >= self.best.0 {
                let candidates = next.iter().map(|call| self.calls[*call]).collect();
                self.best = (place.answered, place.state.clone(), candidates);
            }
            // `pop` tries the last one first: the call that ended first is the most likely one.
            next.sort_by_key(|call| std::cmp::Reverse(self.calls[*call].ended.unwrap_or(Duration::MAX)));
            place.next = next;
            return place;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(begun: u64, ended: u64, operation: Operation) -> Call {
        let ended = (ended > 0).then(|| Duration::from_millis(ended));
        Call { key: "k".to_owned(), operation, begun: Duration::from_millis(begun), ended, by: "a client".to_owned() }
    }

    fn write(begun: u64, ended: u64, value: &str) -> Call {
        call(begun, ended, Operation::Write(value.to_owned()))
    }

    fn read(begun: u64, ended: u64, version: u64, value: &str) -> Call {
        call(begun, ended, Operation::Read((version, value.to_owned())))
    }

    fn order(calls: &[Call]) -> Result<Order, NotLinearizable> {
        let mut orders = linearize(calls, &(1, "0".to_owned()))?;
        Ok(orders.remove("k").unwrap_or_default())
    }

    #[test]
    fn concurrent_calls_may_take_effect_in_any_order() {
        let calls = [write(1, 9, "a"), write(2, 8, "b"), read(3, 4, 2, "b"), read(10, 11, 3, "a")];
        let found = order(&calls).expect("b, then a");
        assert_eq!(found, Order::from([(1, "0".to_owned()), (2, "b".to_owned()), (3, "a".to_owned())]));
        order(&[write(1, 9, "a"), read(2, 3, 1, "0"), read(4, 5, 2, "a")])
            .expect("a write may take effect before its response");
    }

    #[test]
    fn stale_read_is_detected() {
        let stale = [write(1, 2, "a"), write(3, 4, "b"), read(5, 6, 2, "a")];
        let found = order(&stale).expect_err("it is stale");
        assert_eq!((found.state.0, found.state.1.as_str(), found.candidates.len()), (3, "b", 1), "{found}");
        assert!(found.to_string().ends_with("0.005 – 0.006 a client: read version 2, a"), "{found}");
        order(&[write(1, 5, "a"), read(2, 3, 2, "a"), read(4, 5, 1, "0")])
            .expect_err("once a client has read a version, no later read returns an older one");
    }

    #[test]
    fn lost_acknowledged_write_is_detected() {
        order(&[write(1, 2, "a"), read(3, 4, 1, "0")]).expect_err("lost at once");
        order(&[write(1, 2, "a"), write(3, 4, "b"), read(5, 6, 2, "b")]).expect_err("lost before another");
    }

    #[test]
    fn duplicated_write_is_detected() {
        order(&[write(1, 2, "a"), read(3, 4, 3, "a")]).expect_err("its version is one too high");
        let between = [write(1, 9, "a"), read(2, 3, 2, "a"), write(4, 5, "b"), read(10, 11, 4, "a")];
        order(&between).expect_err("executed before and after another write");
    }

    #[test]
    fn unanswered_write_may_take_effect_later_or_never() {
        order(&[write(1, 0, "a"), read(2, 3, 1, "0"), read(4, 5, 1, "0")]).expect("never");
        order(&[write(1, 0, "a"), read(2, 3, 1, "0"), read(4, 5, 2, "a")]).expect("late");
        order(&[write(1, 0, "a"), read(2, 3, 2, "a"), read(4, 5, 1, "0")]).expect_err("a write is not undone");
        order(&[read(1, 2, 2, "a"), write(3, 0, "a")]).expect_err("not before");
    }

    #[test]
    fn read_of_an_unwritten_value_is_detected() {
        order(&[write(1, 2, "a"), read(3, 4, 2, "b")]).expect_err("no client wrote it");
    }

    #[test]
    fn keys_are_checked_independently() {
        let mut other = read(5, 6, 2, "a");
        other.key = "other".to_owned();
        let found = linearize(&[write(1, 2, "a"), other], &(1, "0".to_owned())).expect_err("the other key has no a");
        assert_eq!(found.key, "other");
    }

    #[test]
    fn many_concurrent_writes_are_checked_without_trying_all_orders() {
        // Fourteen concurrent writes have 14! orders; the search visits each set of them only once.
        let mut calls: Vec<Call> = (0..14).map(|number| write(1, 100, &number.to_string())).collect();
        calls.push(read(101, 102, 15, "13"));
        order(&calls).expect("the thirteenth was last");
        calls.push(read(103, 104, 15, "12"));
        order(&calls).expect_err("one of the two reads is wrong");
    }
}
