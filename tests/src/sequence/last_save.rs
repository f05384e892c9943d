//! A database that saves only when it stops, as Redis does. What it has saved then is written like anything else.

use std::collections::{BTreeMap, BTreeSet};

use super::intent::End;
use super::observation::{Observation, text};
use super::stack_file::{EXIT_AFTER_SAVE, SAVED};
use super::world::Done;

/// The files in the memory of databases.
#[derive(Debug, Default)]
pub(super) struct Memories {
    count: usize,
    /// By the name of the container: its process, its newest file, and whether its data is a volume.
    unsaved: BTreeMap<String, (i64, String, bool)>,
}

impl Memories {
    /// Gives each running database a further file.
    pub(super) fn fill(&mut self, hosts: &Observation) {
        self.unsaved.clear();
        for container in hosts.containers.iter().filter(|it| it.is_replica() && it.get("service") == "db") {
            let data = container.mounts.iter().find(|mount| mount.folder == "data" && mount.is_writable);
            let (Some(root), Some(data), Some(pid)) = (&container.root, data, container.view["pid"].as_i64()) else {
                continue;
            };

            self.count += 1;
            let file = format!("{SAVED}{}", self.count);
            if !hosts.expires(container.get("stack")) && std::fs::write(root.join("dev/shm").join(&file), "").is_ok() {
                self.unsaved.insert(container.get("name").to_owned(), (pid, file, !data.volume.contains('/')));
            }
        }
    }

    /// A save is not lost, and the snapshot of a command that stops the database for it has that save.
    pub(super) fn check(&self, done: &Done, before: &Observation, after: &Observation) -> Result<(), String> {
        let may_destroy = done.may_destroy();
        if may_destroy || done.has_lost_host || before.is_updating() {
            return Ok(());
        }

        for (name, (pid, file, is_in_volume)) in &self.unsaved {
            let first_end = after.events.iter().find(|it| it["action"] == "die" && it["name"] == *name);
            let has_saved =
                first_end.is_some_and(|it| text(&it["attributes"], "exit_code") == EXIT_AFTER_SAVE.to_string());
            if !has_saved || after.containers.iter().any(|it| it.get("name") == name && it.view["pid"] == *pid) {
                continue;
            }

            if !after.saved.contains(file) {
                return Err(format!("what {name} has saved at its stop is gone"));
            }
            if *is_in_volume && promises_last_save(done, before, after) && !after.saved_in_snapshots.contains(file) {
                return Err(format!("the snapshot lacks what {name} has saved at its stop"));
            }
        }
        Ok(())
    }
}

fn promises_last_save(done: &Done, before: &Observation, after: &Observation) -> bool {
    let [outcome] = &done.outcomes[..] else { return false };
    let names = |hosts: &Observation| -> BTreeSet<String> {
        hosts.snapshots.iter().map(|it| text(it, "name").to_owned()).collect()
    };

    let intent = &outcome.intent;
    let is_whole_down = intent.command == "down" && intent.operands.is_empty();
    let has_new_down = names(after).difference(&names(before)).any(|name| name.starts_with("down-"));
    outcome.end == End::Succeeded && (intent.has("--stop") || is_whole_down && has_new_down)
}
