//! Which snapshots and backups a stack may replace or remove.
//!
//! The stack `shop` and its copy `shop-ci` both keep their snapshots under `shop`, so a name such as `seed` can mean the data of either.
//! The *owner* of a snapshot is the stack that has taken it. The *requester* is the stack that wants to replace or remove it.

use orch_notice::{self as notice, Notice};

use super::latest::is_same_data;
use super::schedule::late_after;
use crate::error::{DataFault, Refusal};
use crate::state::{Hold, StackSnapshot, State};

impl State {
    /// Refuses to let `requester` replace a snapshot or backup that its owner still needs.
    ///
    /// If the owner is a stack copy that is gone or has a time to live, this returns a warning instead: each job of a pipeline runs in a new
    /// copy, and replaces the `seed` of the job before it.
    ///
    /// # Errors
    /// When another stack still needs it.
    pub fn check_replaceable(&self, requester: &str, snapshot: &StackSnapshot) -> Result<Option<Notice>, Refusal> {
        self.check_not_awaited(snapshot)?;
        let owner = snapshot.taker();
        if owner == requester {
            return Ok(None);
        }
        let owner_lasts = self.stacks.get(&owner).is_some_and(|stack| stack.data.expires_at.is_none());
        if snapshot.copy.is_none() || owner_lasts {
            return Err(owned_by_another_stack(requester, snapshot).into());
        }
        Ok(Some(notice::snapshot_replaced(&snapshot.name, &owner)))
    }

    /// Why the backup `new` must not replace `old`, which has the same name and which `old_cluster` has sent; `None` = it may.
    ///
    /// Two hosts may each run a stack `shop` with one repository, as in a drill of a restore. Neither may overwrite the other's backup.
    pub fn why_backup_must_stay(
        &self,
        new: &StackSnapshot,
        old: &StackSnapshot,
        old_cluster: &str,
    ) -> Option<&'static str> {
        if old.copy.is_some() {
            return None;
        }
        if self.settings_of(&new.stack).is_some_and(|settings| settings.held_as() == Some(Hold::Restored)) {
            return Some("its original may still run elsewhere; `orch up` confirms the restored stack");
        }
        let has_other_data = old_cluster != self.cluster && is_same_data(new, old) == Some(false);
        has_other_data.then_some("another host or cluster has sent it, with other data")
    }

    /// Whether this cluster has replaced the cluster that sent `newest`, the last backup of that cluster.
    ///
    /// That is so if the stack here has the data of the backup, and the other cluster is late with its next one by a whole interval: an hourly
    /// backup is over two hours old. The data alone does not show it, because a drill restores it while the other cluster still runs.
    pub fn has_replaced_cluster_of(&self, newest: &StackSnapshot, now_ms: u64) -> bool {
        let late = newest.content.spec.snapshot_policy().schedule.and_then(|when| late_after(&when, newest.created_at));
        self.has_data_of(newest) == Some(true) && late.is_some_and(|late| late < now_ms)
    }

    /// Refuses to let a stack copy remove a snapshot that it does not own. The original may remove those of all its copies.
    ///
    /// # Errors
    /// Names the owner.
    pub fn check_removable(&self, requester: &str, snapshot: &StackSnapshot) -> Result<(), Refusal> {
        self.check_not_awaited(snapshot)?;
        if self.may_be_copy_of(requester, &snapshot.stack) && snapshot.taker() != requester {
            return Err(owned_by_another_stack(requester, snapshot).into());
        }
        Ok(())
    }

    /// Whether `stack` is a copy of `original`. A stack that is down has no record, so its name decides: `shop-ci` counts as a copy of `shop`.
    pub fn may_be_copy_of(&self, stack: &str, original: &str) -> bool {
        match self.stacks.get(stack) {
            Some(record) => record.data.copy.as_ref().is_some_and(|copy| copy.original == original),
            None => stack.strip_prefix(original).is_some_and(|rest| rest.starts_with('-')),
        }
    }

    /// Refuses to touch a snapshot that still waits for a part: a node may be moving the only copy of that data into it.
    fn check_not_awaited(&self, snapshot: &StackSnapshot) -> Result<(), DataFault> {
        let Some(part) = snapshot.awaited.first() else { return Ok(()) };
        Err(DataFault::Awaited { name: snapshot.name.clone(), node: self.hostname(&part.node).to_owned() })
    }
}

fn owned_by_another_stack(requester: &str, snapshot: &StackSnapshot) -> DataFault {
    let name = snapshot.name.clone();
    DataFault::OfOther { name, taker: snapshot.taker(), stack: requester.to_owned(), original: snapshot.stack.clone() }
}
