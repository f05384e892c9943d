//! What is left of a stack that is gone, and the end of all that was given to its name.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::id::NodeId;
use orch_spec::sent_files;

use crate::answer::Changes;
use crate::error::Refusal;
use crate::moment::Moment;
use crate::state::{Grant, SecurityCommand, State};

/// What the state still has under the name of a stack.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Remains {
    pub volumes: BTreeSet<String>,
    pub snapshots: BTreeSet<String>,
    /// The repositories with its backups.
    pub repositories: BTreeSet<String>,
    /// The folders that it has written to, each with its node. A user may have deleted them.
    pub folders: BTreeSet<(String, NodeId)>,
    /// Its copies that are deployed.
    pub copies: BTreeSet<String>,
    /// The clients that are bound to it.
    pub clients: BTreeSet<String>,
    /// The notifications that name it.
    pub notifications: BTreeSet<String>,
}

impl State {
    /// What each name has, whether its stack is deployed or not.
    pub fn remains(&self) -> BTreeMap<String, Remains> {
        let mut all: BTreeMap<String, Remains> = BTreeMap::new();
        for volume in self.volumes.values().filter(|volume| !volume.stack.is_empty()) {
            all.entry(volume.stack.clone()).or_default().volumes.insert(volume.name.clone());
        }
        for snapshot in self.listed_snapshots(None) {
            all.entry(snapshot.taker()).or_default().snapshots.insert(snapshot.name.clone());
        }

        for (stack, record) in &self.stack_backups {
            let remains = all.entry(stack.clone()).or_default();
            remains.repositories.extend(record.newest.keys().cloned());
            for (path, nodes) in &record.folders {
                remains.folders.extend(nodes.keys().map(|node| (path.clone(), node.clone())));
            }
        }
        for (stack, places) in self.places.iter().filter(|(_, places)| !places.data.is_empty()) {
            all.entry(stack.clone()).or_default().folders.extend(places.data.iter().cloned());
        }
        for (path, stack, homes) in self.data_folders() {
            let folders = homes.into_iter().map(|node| (path.clone(), node.clone()));
            all.entry(stack.clone()).or_default().folders.extend(folders);
        }

        for (name, client) in &self.security.clients {
            for stack in &client.stacks {
                all.entry(stack.clone()).or_default().clients.insert(name.clone());
            }
        }
        for (name, notification) in &self.notifications {
            for stack in &notification.settings.stacks {
                all.entry(stack.clone()).or_default().notifications.insert(name.clone());
            }
        }

        // A copy needs no original, as in CI. So it does not make a name one that is left.
        for stack in self.stacks.values() {
            if let Some(remains) = stack.data.copy.as_ref().and_then(|copy| all.get_mut(&copy.original)) {
                remains.copies.insert(stack.name.clone());
            }
        }
        all
    }

    /// Whether a stack has neither containers nor volumes. The next owner of its name would get those.
    pub fn is_erasable(&self, stack: &str) -> bool {
        !self.stacks.contains_key(stack) && self.volumes.values().all(|volume| volume.stack != stack)
    }

    /// The images that a stack has built under their default names, and those of its sent files. No other stack uses them.
    pub fn own_images(&self, stack: &str) -> BTreeSet<String> {
        let mut own = BTreeSet::new();
        for (service, entries) in self.grants.get(stack).into_iter().flat_map(|grants| &grants.services) {
            for entry in entries {
                if let Grant::Image(image) = &entry.grant
                    && (*image == format!("{stack}-{service}") || image.starts_with(&sent_files::image(stack, "")))
                {
                    own.insert(image.clone());
                }
            }
        }

        for (_, grants) in self.grants.iter().filter(|(other, _)| *other != stack && self.may_return(other)) {
            own.retain(|image| !grants.all().any(|grant| matches!(grant, Grant::Image(used) if used == image)));
        }
        own
    }

    /// See [`DataCommand::EndGrants`](crate::DataCommand::EndGrants). It keeps where the stack's folders and backups are: those stay.
    pub(super) fn end_grants(&mut self, moment: Moment, stack: &str, changes: &mut Changes) -> Result<(), Refusal> {
        if !self.is_erasable(stack) {
            return Err(Refusal::Busy { stack: stack.to_owned() });
        }

        // A client or a notification without any stack would have all of them.
        let is_only_stack = |stacks: &BTreeSet<String>| stacks.len() == 1 && stacks.contains(stack);
        let clients = self.security.clients.iter().filter(|(_, client)| is_only_stack(&client.stacks));
        for name in Vec::from_iter(clients.map(|(name, _)| name.clone())) {
            self.change_security(moment, &SecurityCommand::Revoke { name }, changes)?;
        }
        for client in self.security.clients.values_mut() {
            client.stacks.remove(stack);
        }
        self.notifications.retain(|_, notification| !is_only_stack(&notification.settings.stacks));
        for notification in self.notifications.values_mut() {
            notification.settings.stacks.remove(stack);
        }

        // The releases have the stack's secrets, and the keys to its backups.
        self.grants.remove(stack);
        self.releases.remove(stack);
        self.paused_schedules.remove(stack);
        self.unconfirmed.remove(stack);
        self.drop_revisions();

        for snapshot in self.snapshots.values_mut() {
            snapshot.is_of_erased_stack |= snapshot.stack == stack || snapshot.taker() == stack;
        }
        self.event(moment, "stack", "erase", stack, stack, stack, &[]);
        Ok(())
    }
}
