//! Migrations that mount their files from the host. A new file among those changes the data, and no release shows it.
//!
//! The leader puts digests of the files into each `up`. The stack remembers those with which each migration has last run.

use std::time::Duration;

use orch_spec::request::{MountedFiles, UpOptions};
use orch_spec::stay_of_removed;

use super::occasion::Occasion;
use crate::state::{MigratedFiles, Releases, State};

/// How the files of a migration differ from those of its last run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileChange {
    None,
    /// There is nothing to compare with, or a container may have made the new files. `undo` treats that `up` as a recreation.
    Unclear,
    Edited,
}

impl Releases {
    /// Whether `undo` returns to the data from before an edit of a migration's files.
    pub(super) fn undoes_edit(&self) -> bool {
        self.before_edit.is_some() && self.before_edit == self.later_snapshot
    }

    /// After a restore, any of the files may be new to the data.
    fn forget_migrated_files(&mut self) {
        for migrated in self.migrated_files.values_mut() {
            migrated.files = MountedFiles::default();
        }
    }

    fn file_change(&self, service: &str, files: &MountedFiles) -> FileChange {
        let Some(last) = self.migrated_files.get(service).filter(|last| !last.files.is_partial) else {
            return FileChange::Unclear;
        };

        if !files.unwritten.is_subset(&last.files.unwritten) {
            return FileChange::Edited;
        }
        if files.is_partial || !files.written.is_subset(&last.files.written) {
            return FileChange::Unclear;
        }
        FileChange::None
    }
}

impl State {
    /// The migrations that an `up` runs with other files than before. `self` is the state after its plan.
    pub(super) fn changed_migrations<'o>(
        &self,
        stack: &str,
        releases: &Releases,
        options: &'o UpOptions,
    ) -> Vec<(&'o String, FileChange)> {
        let mut changed = Vec::new();
        for (service, files) in &options.mounted_files {
            let will_run = self.service_tasks(stack, service).any(|task| task.is_wanted() && !self.has_completed(task));
            let change = releases.file_change(service, files);
            if will_run && change != FileChange::None {
                changed.push((service, change));
            }
        }
        changed
    }

    /// Whether an `up` with this snapshot runs edited files for the first time. A try to repair a migration that has failed does not.
    pub(super) fn runs_edit(&self, stack: &str, releases: &Releases, occasion: &Occasion<'_>, id: &str) -> bool {
        let (Some(options), Some(snapshot)) = (occasion.options, self.snapshots.get(id)) else { return false };

        for (service, change) in self.changed_migrations(stack, releases, options) {
            let is_repair = releases.undoes_edit() && !snapshot.content.completed_services.contains(service);
            if change == FileChange::Edited && !is_repair {
                return true;
            }
        }
        false
    }

    /// Remembers the files of the migrations that an `up` runs. `snapshot`: the one from before it, unless a release has that.
    ///
    /// The snapshot stays for as long as the trash would keep the data of the former files. So a series of `up`s does not push it out.
    pub(super) fn note_migrated_files(
        &self,
        stack: &str,
        releases: &mut Releases,
        occasion: &Occasion<'_>,
        snapshot: Option<&String>,
    ) {
        if occasion.restore.is_some() {
            releases.forget_migrated_files();
        }
        let Some(options) = occasion.options else { return };

        for (service, _) in self.changed_migrations(stack, releases, options) {
            let migrated = MigratedFiles { files: options.mounted_files[service].clone(), since: self.time };
            let former = releases.migrated_files.insert(service.clone(), migrated);
            let Some(id) = snapshot else { continue };

            let age =
                former.map_or(Duration::MAX, |former| Duration::from_millis(self.time.saturating_sub(former.since)));
            let stay_ms = u64::try_from(stay_of_removed(age).as_millis()).unwrap_or(u64::MAX);
            let end = releases.before_migrations.entry(id.clone()).or_default();
            *end = self.time.saturating_add(stay_ms).max(*end);
        }

        releases.migrated_files.retain(|service, _| self.stacks[stack].services.contains_key(service));
    }

    /// Whether a snapshot from before a migration must still stay, whatever newer ones there are.
    pub(super) fn stays_for_migration(&self, stack: &str, id: &str) -> bool {
        let end = self.releases.get(stack).and_then(|releases| releases.before_migrations.get(id));
        end.is_some_and(|end| self.time < *end)
    }
}
