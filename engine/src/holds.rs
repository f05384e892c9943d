//! Who needs the images and volumes of this host: one table under one lock.
//!
//! Containers and work in progress take a [`Hold`] before they first look at an object. The stores delete only with an `Unheld`, which
//! only this table issues. While that exists, new holds on its object wait.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use orch_holder::{Holder, Reason, describe};
use orch_oci::Digest;
use parking_lot::{Condvar, Mutex};

/// What can be held.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Object {
    Image(Digest),
    Volume(String),
}

/// The table. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Holds(Arc<(Mutex<Table>, Condvar)>);

#[derive(Debug, Default)]
struct Table {
    /// By the number of the hold.
    held: BTreeMap<u64, (Holder, Vec<Object>)>,
    /// The objects that have an [`Unheld`].
    claimed: BTreeSet<Object>,
}

/// Keeps images and volumes until it is dropped.
#[derive(Debug)]
pub struct Hold {
    holds: Holds,
    number: u64,
}

/// The proof that nothing needs an object.
#[derive(Debug)]
pub(crate) struct Unheld {
    holds: Holds,
    object: Object,
}

impl Holds {
    /// Holds objects, which need not exist. Waits for the removals of them that have begun.
    pub(crate) fn hold(&self, holder: Holder, objects: Vec<Object>) -> Hold {
        let (table, released) = &*self.0;
        let mut table = table.lock();
        released.wait_while(&mut table, |table| objects.iter().any(|object| table.claimed.contains(object)));
        let number = table.held.last_key_value().map_or(0, |(last, _)| last + 1);
        table.held.insert(number, (holder, objects));
        Hold { holds: self.clone(), number }
    }

    /// The holders in the table, then the `others`, each once. In that order, so that one which leaves the table for the caller's state is
    /// seen in one of them.
    pub(crate) fn holders(&self, object: &Object, others: impl FnOnce() -> Vec<Holder>) -> Vec<Holder> {
        let its = |(holder, objects): &(Holder, Vec<Object>)| objects.contains(object).then(|| holder.clone());
        let own: Vec<Holder> = self.0.0.lock().held.values().filter_map(its).collect();
        let mut holders = Vec::new();
        for holder in own.into_iter().chain(others()) {
            if !holders.contains(&holder) {
                holders.push(holder);
            }
        }
        holders
    }

    /// Returns the proof for a removal, or the holders that do not yield to its reason. `others` are those that only the caller knows.
    pub(crate) fn claim(
        &self,
        object: Object,
        reason: Reason,
        others: impl FnOnce() -> Vec<Holder>,
    ) -> Result<Unheld, Vec<Holder>> {
        let (table, released) = &*self.0;
        released.wait_while(&mut table.lock(), |table| !table.claimed.insert(object.clone()));
        let unheld = Unheld { holds: self.clone(), object };
        let mut holders = self.holders(&unheld.object, others);
        holders.retain(|holder| !holder.yields_to(reason));
        if holders.is_empty() { Ok(unheld) } else { Err(holders) }
    }
}

impl Unheld {
    /// Stops a deletion with the proof of another object.
    pub(crate) fn assert_of(&self, object: &Object) {
        assert_eq!(self.object, *object, "deleted with the proof of another object");
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.holds.0.0.lock().held.remove(&self.number);
    }
}

impl Drop for Unheld {
    fn drop(&mut self) {
        let (table, released) = &*self.holds.0;
        table.lock().claimed.remove(&self.object);
        released.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    fn volume() -> Object {
        Object::Volume("data".to_owned())
    }

    #[test]
    fn claim_returns_the_holders_that_do_not_yield() {
        let holds = Holds::default();
        let claim = |reason| holds.claim(volume(), reason, || vec![Holder::Record, Holder::Export]).err();
        let container = Holder::Container("db".to_owned());
        let held = [container.clone(), Holder::Export].map(|holder| holds.hold(holder, vec![volume()]));
        assert_eq!(claim(Reason::Unused), Some(vec![container.clone(), Holder::Export, Holder::Record]));
        assert_eq!(claim(Reason::Renamed), Some(vec![container]));
        drop(held);
        assert_eq!(claim(Reason::Renamed), None);
    }

    #[test]
    fn hold_waits_for_a_removal_that_has_begun() {
        let (holds, is_removed) = (Holds::default(), AtomicBool::new(false));
        let unheld = holds.claim(volume(), Reason::Unused, Vec::new).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let _hold = holds.hold(Holder::Export, vec![volume()]);
                assert!(is_removed.load(Ordering::SeqCst));
            });
            std::thread::yield_now();
            is_removed.store(true, Ordering::SeqCst);
            drop(unheld);
        });
    }
}
