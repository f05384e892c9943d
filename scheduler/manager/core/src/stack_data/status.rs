//! Whether the data of a stack is in a backup. `up`, `ls`, the metrics and the web UI all show this one value.

use std::collections::{BTreeMap, BTreeSet};

use orch_spec::StoredTime;
use orch_spec::id::NodeId;
use orch_spec::model::MountSource;
use orch_spec::snapshot::{Cause, Policy, is_folder, same_repo};

use super::schedule::late_after;
use crate::state::{KnownBackup, Sighting, SkipReason, SnapshotPart, Stack, StackSnapshot, State, Volume};

/// The repositories whose newest backup a stack remembers: its own, and a few that people have pushed to.
const KNOWN_REPOSITORIES: usize = 4;

/// How long the first run of a schedule may take before the lack of a backup is a problem, milliseconds. `up` begins that run, and
/// should not warn of it.
const FIRST_RUN_MS: u64 = 10 * 60_000;

/// How long a push or pull shows that a repository has a snapshot, milliseconds. Other programs and clusters remove backups too.
const SIGHTING_MS: u64 = 3_600_000;

/// Whether the data of a stack is in a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// The repository of the schedule; `None` = its snapshots stay on their nodes, and count in place of backups.
    pub repo: Option<String>,
    /// The newest complete backup.
    pub newest: Option<KnownBackup>,
    /// The writable mounts that it lacks: paths of the host, and names of volumes.
    pub missing: Vec<String>,
    /// When a backup has last passed a verification, milliseconds since the epoch.
    pub verified_at: Option<u64>,
    /// Why the schedule does not protect the data now.
    pub error: Option<String>,
    /// All that is wrong, a sentence each.
    pub problems: Vec<String>,
}

impl KnownBackup {
    /// What a cluster remembers of a snapshot that a repository has.
    pub fn of(snapshot: &StackSnapshot) -> Self {
        let data = snapshot.parts.iter().map(|part| (part.name.clone(), part.origin().map(str::to_owned))).collect();
        Self { name: snapshot.name.clone(), created_at: snapshot.created_at, data }
    }
}

/// Whether a path of the host may hold data. Stacks also mount devices and sockets.
fn may_be_data(path: &str) -> bool {
    let is_below = |top: &&str| std::path::Path::new(path).starts_with(top);
    !["/dev", "/proc", "/sys", "/etc/localtime"].iter().any(is_below) && !path.ends_with(".sock")
}

/// The reason to show if the newest backup lacks a volume or folder that the schedule saves.
fn why_not_yet(newest: Option<&KnownBackup>, name: &str) -> Option<&'static str> {
    if newest?.data.contains_key(name) { None } else { Some("the next one will have it") }
}

impl State {
    /// The status of a stack with a schedule at a time, milliseconds since the epoch.
    pub fn backup_status(&self, stack: &Stack, now_ms: u64) -> Option<BackupStatus> {
        if stack.services.is_empty() {
            return None;
        }
        let policy = stack.data.scheduled()?;

        let name = &stack.name;
        let newest = self.newest_scheduled(stack, &policy, now_ms);
        let missing = self.missing_mounts(stack, &policy, newest.as_ref());
        let noun = if policy.repo.is_some() { "backup" } else { "snapshot" };

        // A schedule that an `up` has just set has not had its turn.
        let created_at = newest.as_ref().map_or(0, |backup| StoredTime::exact(backup.created_at).or_epoch(now_ms));
        let since = stack.scheduled_since(now_ms).max(created_at);
        let of_wrong_clock =
            newest.as_ref().filter(|backup| StoredTime::exact(backup.created_at).read(now_ms).is_none());
        let is_late =
            of_wrong_clock.is_none() && late_after(policy.schedule.as_ref()?, since).is_some_and(|late| now_ms > late);
        let awaited_until = since.saturating_add(FIRST_RUN_MS);
        let is_lacking = newest.is_none()
            && !is_late
            && (now_ms > awaited_until || self.next_snapshot(stack, now_ms).is_some_and(|next| next > awaited_until));
        let is_empty = newest.as_ref().is_some_and(|backup| backup.data.is_empty()) && !missing.is_empty();

        let mut problems = self.problems_of_runs(stack, &policy);

        if let Some(backup) = of_wrong_clock {
            let time = orch_spec::snapshot::time_text(backup.created_at);
            problems.push(format!("the newest {noun} of {name} is dated {time}: a clock is wrong, or was"));
        }
        if is_empty {
            problems.push(format!("the newest {noun} of {name} has no data"));
        }
        if is_lacking {
            problems.push(match policy.repo {
                Some(_) => format!(
                    "{name} has no backup yet; `orch snapshot create NAME` and `orch snapshot push NAME` make one now"
                ),
                None => format!("{name} has no scheduled snapshot yet"),
            });
        }
        if is_late {
            problems.push(match &newest {
                Some(backup) => {
                    format!(
                        "the schedule of {name} is late: its newest {noun} is {} old",
                        age(backup.created_at, now_ms)
                    )
                }
                None => format!("the schedule of {name} is late: there is no {noun}"),
            });
        }

        let error = problems.first().cloned();
        problems.extend(missing.iter().map(|(source, why)| format!("not in the {noun}s of {name}: {source} ({why})")));
        Some(BackupStatus {
            repo: policy.repo,
            newest,
            verified_at: self.stack_backups.get(name).and_then(|record| record.verified_at),
            missing: missing.into_keys().collect(),
            error,
            problems,
        })
    }

    /// A sentence for each thing that has stopped or failed the schedule of a stack, or its verifications.
    fn problems_of_runs(&self, stack: &Stack, policy: &Policy) -> Vec<String> {
        let name = &stack.name;
        let mut problems = Vec::new();
        if let Some((client, repo)) = self.former_repo_client(stack).zip(policy.repo.as_ref()) {
            problems.push(format!(
                "the schedule of {name} has stopped: client {client} has chosen its repository {repo}, and no longer has the stack; \
                 `orch up` with another `x-snapshots.repo`, or with this one to keep it, starts it again"
            ));
        }
        if let Some(why) = &stack.data.snapshot_error {
            problems.push(format!("the last scheduled snapshot of {name} has failed: {why}"));
        }

        if let Some(why) = self.stack_backups.get(name).and_then(|record| record.verify_error.as_ref()) {
            problems.push(format!("the last verification of a backup of {name} has failed: {why}"));
        } else if policy.repo.as_ref().is_some_and(|repo| self.has_found_damage(name, repo)) {
            problems.push(format!("a backup of {name} is damaged; the next one sends those blocks again"));
        }

        problems.extend(self.describe_hold(stack));
        problems
    }

    fn newest_scheduled(&self, stack: &Stack, policy: &Policy, now_ms: u64) -> Option<KnownBackup> {
        let listed = self.listed_snapshots(Some(&stack.name)).into_iter();
        let scheduled = listed.filter(|snapshot| snapshot.cause == Cause::Schedule && !snapshot.is_imported);
        let taken = scheduled
            .max_by_key(|snapshot| StoredTime::exact(snapshot.created_at).or_epoch(now_ms))
            .map(KnownBackup::of);
        let newest = match (&policy.repo, self.stack_backups.get(&stack.name)) {
            (None, _) => taken,
            (Some(repo), Some(_)) => self.known_backup(&stack.name, repo).cloned(),
            // The last run was one of 0.2.0, which has recorded only its success.
            (Some(_), None) if stack.data.repository.is_some() && stack.data.snapshot_error.is_none() => taken,
            (Some(_), None) => None,
        };
        newest.filter(|backup| !self.is_before_erasure(&stack.name, backup.created_at))
    }

    /// The newest backup of a stack that this cluster has seen in a repository.
    pub fn known_backup(&self, stack: &str, repo: &str) -> Option<&KnownBackup> {
        self.stack_backups.get(stack)?.newest.iter().find(|(known, _)| same_repo(known, repo)).map(|(_, backup)| backup)
    }

    /// The repositories that are known to have backups of a stack.
    pub fn repositories_of(&self, stack: &str) -> BTreeSet<String> {
        let known = self.stack_backups.get(stack).into_iter().flat_map(|record| &record.newest);
        let known =
            known.filter(|(_, backup)| !self.is_before_erasure(stack, backup.created_at)).map(|(repo, _)| repo.clone());
        // A schedule of 0.2.0 has recorded only that it has used its own.
        let used = self.settings_of(stack).filter(|settings| settings.repository.is_some());
        known.chain(used.and_then(|settings| settings.scheduled()?.repo)).collect()
    }

    /// Whether a backup of a stack in a repository could not be read, and no push has repaired that repository since.
    pub fn has_found_damage(&self, stack: &str, repo: &str) -> bool {
        self.stack_backups
            .get(stack)
            .is_some_and(|record| record.damaged.iter().any(|damaged| same_repo(damaged, repo)))
    }

    pub(super) fn record_in_repository(&mut self, stack: &str, repo: &str, times: &BTreeSet<u64>, sighting: &Sighting) {
        for snapshot in self.snapshots.values_mut() {
            if snapshot.stack != stack || !times.contains(&snapshot.created_at) {
                continue;
            }

            snapshot.repos.retain(|known, _| !same_repo(known, repo));
            // The backup lacks the volumes that are still to come.
            if !sighting.nodes.is_empty() && snapshot.awaited.is_empty() {
                snapshot.repos.insert(repo.to_owned(), sighting.clone());
            }
        }
    }

    /// Whether a repository still has a snapshot when a node is gone. A folder may be on the disk of that very node.
    pub(super) fn is_saved_without(&self, snapshot: &StackSnapshot, node: &NodeId, now_ms: u64) -> bool {
        snapshot.repos.iter().any(|(repo, sighting)| {
            let is_recent = now_ms.abs_diff(sighting.at) < SIGHTING_MS;
            let stays_in_reach =
                !is_folder(repo) || sighting.nodes.iter().any(|other| other != node && self.nodes.contains_key(other));
            is_recent && stays_in_reach && !self.has_found_damage(&snapshot.stack, repo)
        })
    }

    pub(super) fn record_damage(&mut self, stack: &str, repo: &str, is_repaired: bool) {
        let damaged = &mut self.stack_backups.entry(stack.to_owned()).or_default().damaged;
        damaged.retain(|known| !same_repo(known, repo));
        if !is_repaired {
            damaged.insert(repo.to_owned());
        }
    }

    /// The writable mounts that are neither in a backup nor left out on purpose, each with the reason.
    fn missing_mounts(
        &self,
        stack: &Stack,
        policy: &Policy,
        newest: Option<&KnownBackup>,
    ) -> BTreeMap<String, &'static str> {
        let mut missing = BTreeMap::new();

        for (_, _, revision) in self.file_services(stack) {
            for mount in revision.spec.volumes.iter().filter(|mount| !mount.read_only) {
                match &mount.source {
                    MountSource::Bind { path, .. } if may_be_data(path) && !policy.exclude.contains(path) => {
                        let why = match self.folder_with(stack, path) {
                            Some(folder) => why_not_yet(newest, &folder),
                            None if self.is_code_folder(&stack.name, path)
                                && !self.has_writes_to_keep(&stack.name, path) =>
                            {
                                None
                            }
                            None => Some("bind mount"),
                        };
                        if let Some(why) = why {
                            missing.insert(path.clone(), why);
                        }
                    }
                    MountSource::Volume { name: Some(key), .. } => {
                        if let Some(volume) = revision.volumes.get(key).and_then(|name| self.volumes.get(name))
                            && let Some(why) = self.why_volume_is_missing(stack, volume, newest)
                        {
                            missing.insert(volume.name.clone(), why);
                        }
                    }
                    _ => {}
                }
            }
        }
        missing
    }

    fn why_volume_is_missing(
        &self,
        stack: &Stack,
        volume: &Volume,
        newest: Option<&KnownBackup>,
    ) -> Option<&'static str> {
        if volume.driver_opts.get("type").is_some_and(|kind| kind == "tmpfs") {
            return None;
        }

        let saved = newest.and_then(|backup| backup.data.get(&volume.name)?.as_deref());
        let is_recreated = saved.zip(volume.origin()).is_some_and(|(saved, present)| saved != present);
        match stack.skips(volume) {
            Some(SkipReason::Excluded) => None,
            Some(_) => match self.folder_of(stack, volume) {
                Some(folder) => why_not_yet(newest, &folder),
                None => Some("volume with driver_opts"),
            },
            None if is_recreated => Some("it was recreated; the next one will have it"),
            // A volume that no container has mounted yet has no files.
            None if volume.nodes.is_empty() => None,
            None => why_not_yet(newest, &volume.name),
        }
    }

    /// Records the newest backup of a stack in a repository.
    pub(super) fn record_backup(&mut self, stack: &str, repo: &str, backup: Option<&KnownBackup>) {
        let scheduled_repo = self.settings_of(stack).and_then(|data| data.repo().cloned()).unwrap_or_default();
        let known = &mut self.stack_backups.entry(stack.to_owned()).or_default().newest;
        known.retain(|other, _| !same_repo(other, repo));
        known.extend(backup.map(|backup| (repo.to_owned(), backup.clone())));

        let oldest = known
            .iter()
            .filter(|(other, _)| !same_repo(other, &scheduled_repo))
            .min_by_key(|(_, backup)| backup.created_at);
        if known.len() > KNOWN_REPOSITORIES
            && let Some(repo) = oldest.map(|(repo, _)| repo.clone())
        {
            known.remove(&repo);
        }
    }

    /// The newest snapshot or backup with an earlier state of all the parts of `planned`, in words and with its age.
    pub fn earlier_copy_of(&self, planned: &StackSnapshot, now_ms: u64) -> Option<String> {
        let has_all = |has: &dyn Fn(&SnapshotPart) -> bool| planned.parts.iter().all(has);
        let is_same_data = |part: &SnapshotPart, origin: Option<&str>| part.is_folder() || origin == part.origin();

        let mut copies = Vec::new();
        for snapshot in self.listed_snapshots(Some(&planned.stack)) {
            let has = |part: &SnapshotPart| {
                let mut earlier = snapshot.parts.iter().filter(|earlier| earlier.name == part.name);
                earlier.any(|earlier| is_same_data(part, earlier.origin()) && self.check_reachable(earlier).is_ok())
            };
            if has_all(&has) {
                copies.push((snapshot.created_at, format!("snapshot {}", snapshot.name)));
            }
        }
        for (repo, backup) in self.stack_backups.get(&planned.stack).into_iter().flat_map(|record| &record.newest) {
            if has_all(&|part| backup.data.get(&part.name).is_some_and(|origin| is_same_data(part, origin.as_deref())))
            {
                copies.push((backup.created_at, format!("backup {} in {repo}", backup.name)));
            }
        }

        // The last of equals counts, and a snapshot is closer at hand than its backup.
        let (created_at, name) = copies.into_iter().rev().max_by_key(|(created_at, _)| *created_at)?;
        Some(format!("{name}, taken {} ago", age(created_at, now_ms)))
    }

    /// The way to give a lost volume the data of its newest backup. With `now_ms` it tells the age, too.
    pub(crate) fn backup_way_out(&self, volume: &Volume, now_ms: Option<u64>) -> Option<String> {
        self.backup_with(&volume.name, volume.origin(), now_ms)
    }

    /// [`Self::backup_way_out`] for the volume or folder of this name, which has had the data `origin`.
    pub(super) fn backup_with(&self, name: &str, origin: Option<&str>, now_ms: Option<u64>) -> Option<String> {
        let mut fitting = Vec::new();
        for (stack, record) in &self.stack_backups {
            for (repo, backup) in &record.newest {
                if backup.data.get(name).is_some_and(|saved| saved.is_none() || saved.as_deref() == origin) {
                    fitting.push((stack, repo, backup));
                }
            }
        }
        let (stack, repo, backup) = fitting.into_iter().max_by_key(|(.., backup)| backup.created_at)?;

        let scheduled_repo = self.settings_of(stack).and_then(|data| data.repo().cloned());
        let is_scheduled_repo = scheduled_repo.is_some_and(|scheduled| same_repo(&scheduled, repo));
        let option = if is_scheduled_repo { String::new() } else { format!(" --repo {repo}") };
        let age = now_ms.map(|now| format!(", {} ago", age(backup.created_at, now))).unwrap_or_default();
        let name = &backup.name;
        let time = orch_spec::snapshot::time_text(backup.created_at);
        Some(format!("`orch -p {stack} snapshot restore latest{option}` returns to the backup {name} ({time}{age})"))
    }
}

/// The age of a snapshot or backup, in its largest unit of which it has two.
fn age(created_at: u64, now_ms: u64) -> String {
    let Some(age_ms) = StoredTime::exact(created_at).age_ms(now_ms) else { return "an unknown time".to_owned() };
    let seconds = age_ms / 1000;
    let larger = [(86_400, "days"), (3600, "hours"), (60, "minutes")].into_iter().find(|(unit, _)| seconds >= 2 * unit);
    let (unit, name) = larger.unwrap_or((1, if seconds == 1 { "second" } else { "seconds" }));
    format!("{} {name}", seconds / unit)
}
