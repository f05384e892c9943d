//! What is left of a stack that is gone, and the end of all that was given to its name.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::id::NodeId;
use orch_spec::sent_files;

use crate::admission::grants::repository;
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
    /// Its copies that have containers or volumes.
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

        for (original, name) in self.existing_copies() {
            // A copy needs no original, as in CI. An original that was never there is not left.
            let has_been_there = self.places.get(original).is_some_and(|places| !places.is_erased);
            if has_been_there || all.contains_key(original) {
                all.entry(original.to_owned()).or_default().copies.insert(name.clone());
            }
        }
        all
    }

    /// What one name has. The clients and notifications include those of its copies, since an erasure ends them too.
    pub fn remains_with_copies(&self, stack: &str) -> Remains {
        let mut all = self.remains();
        let mut remains = all.remove(stack).unwrap_or_default();
        for of_copy in self.with_copies(stack).iter().filter_map(|name| all.remove(name)) {
            remains.clients.extend(of_copy.clients);
            remains.notifications.extend(of_copy.notifications);
        }
        remains
    }

    /// The names whose project has left more than folders and trash, if no erasure has followed.
    pub fn claimed_names(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for (name, remains) in self.remains() {
            let Remains { volumes, snapshots, repositories, folders: _, copies: _, clients, notifications } = remains;
            if [volumes, snapshots, repositories, clients, notifications].iter().any(|left| !left.is_empty()) {
                names.insert(name);
            }
        }
        names.extend(self.existing_copies().map(|(original, _)| original.to_owned()));

        names.retain(|name| self.places.get(name).is_none_or(|places| !places.is_erased));
        names
    }

    /// A stack and its copies, also the removed ones. The next owner of the name would get what any of them has.
    pub fn with_copies(&self, stack: &str) -> BTreeSet<String> {
        let copies = self.known_copies().filter(|(original, _)| *original == stack);
        copies.map(|(_, name)| name.clone()).chain([stack.to_owned()]).collect()
    }

    /// The original and the stack of each copy that is deployed or has a record.
    fn known_copies(&self) -> impl Iterator<Item = (&str, &String)> {
        let deployed = self.stacks.values().filter_map(|stack| Some((&stack.name, &stack.data.copy.as_ref()?.name)));
        let recorded = self.places.iter().filter_map(|(name, places)| Some((name, places.copy.as_ref()?)));
        deployed.chain(recorded).filter_map(|(name, copy)| Some((name.strip_suffix(copy)?.strip_suffix('-')?, name)))
    }

    /// Those of them that have containers or volumes.
    fn existing_copies(&self) -> impl Iterator<Item = (&str, &String)> {
        self.known_copies().filter(|(_, name)| self.has_containers_or_volumes(name))
    }

    /// Whether a stack is deployed, or has left volumes.
    pub fn has_containers_or_volumes(&self, stack: &str) -> bool {
        self.stacks.contains_key(stack) || self.volumes.values().any(|volume| volume.stack == stack)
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
            for grant in grants.all() {
                if let Grant::Image(used) = grant {
                    own.retain(|image| repository(image) != repository(used));
                }
            }
        }
        own
    }

    /// See [`DataCommand::EndGrants`](crate::DataCommand::EndGrants). It keeps where the stack's folders and backups are: those stay.
    pub(super) fn end_grants(&mut self, moment: Moment, stack: &str, changes: &mut Changes) -> Result<(), Refusal> {
        let names = self.with_copies(stack);
        if let Some(name) = names.iter().find(|name| self.has_containers_or_volumes(name)) {
            return Err(Refusal::Busy { stack: name.clone() });
        }

        for name in &names {
            self.end_grants_of(moment, name, changes)?;
        }
        self.event(moment, "stack", "erase", stack, stack, stack, &[]);
        Ok(())
    }

    fn end_grants_of(&mut self, moment: Moment, stack: &str, changes: &mut Changes) -> Result<(), Refusal> {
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
        if let Some(record) = self.stack_backups.get_mut(stack) {
            record.erased_at = Some(moment.now_ms);
            (record.verified_at, record.verify_error) = (None, None);
        }
        if let Some(places) = self.places.get_mut(stack) {
            places.is_erased = true;
        }
        Ok(())
    }

    /// Whether a backup of this time is of an erased stack with the same name. Its snapshot tells, if that is still there: the clock may
    /// have been wrong.
    pub(super) fn is_before_erasure(&self, stack: &str, created_at: u64) -> bool {
        let Some(erased_at) = self.stack_backups.get(stack).and_then(|record| record.erased_at) else { return false };
        match self.own_snapshot(stack, created_at) {
            Some(snapshot) => snapshot.is_of_erased_stack,
            None => created_at <= erased_at,
        }
    }
}
