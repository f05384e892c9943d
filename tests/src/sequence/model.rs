//! The markers that the operator has written, and the invariants that compare the hosts before and after a step.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::backups::Saved;
use super::intent::{End, Outcome};
use super::observation::{Container, MARKER, Mount, Observation, markers_in, text};
use super::permission::{Case, Fate, Kind, Store, may_run};
use super::stack_file::{CONFIGURATION, FOLDERS, NODE_PREFIX, UNWRITTEN};
use super::world::{Done, SECRET};
use super::{Finding, Invariant, goal};

type Markers = BTreeSet<String>;

/// What a user knows about the data.
#[derive(Debug, Default)]
pub(super) struct Model {
    written: usize,
    /// The markers that each store must have.
    stores: BTreeMap<Store, Markers>,
    /// The stores that a command was allowed to give up, while the container with this ID keeps them until its replacement is ready.
    given_up: BTreeSet<(Store, String)>,
    /// By volume or folder, the first stack that could write to it.
    writers: BTreeMap<String, String>,
    snapshots: BTreeMap<String, Taken>,
    /// The markers that the last step, a `down -v`, has moved to the trash, each with its stack.
    removed_by_down: BTreeSet<(String, String)>,
    saved: Saved,
    /// The jobs and tools that have ended, by stack.
    ended: BTreeSet<(String, String)>,
    /// By service, the protections that it had when it was last deployed.
    protections: BTreeMap<String, BTreeSet<&'static str>>,
}

/// What was true when a snapshot was taken.
#[derive(Debug)]
struct Taken {
    stores: BTreeMap<Store, Markers>,
    /// How many markers had been written.
    written: usize,
    /// The job had completed, and the snapshot has skipped nothing.
    is_seeded: bool,
    /// What orch has said that it lacks.
    warnings: String,
}

fn is_seeded(snapshot: &Value, before: &Observation) -> bool {
    let mut seeds = before.tasks.iter().filter(|it| it["stack"] == taker(snapshot) && it["service"] == "seed");
    let has_completed = |it: &Value| {
        it["one_off"] == false && it["up_to_date"] == true && it["again"] != true && it["status"]["exit_code"] == 0
    };
    let is_complete = snapshot["skipped"].as_array().is_none_or(Vec::is_empty);
    is_complete && !before.is_updating() && seeds.next().is_some_and(has_completed) && seeds.next().is_none()
}

fn store_of(container: &Container, mount: Option<&Mount>) -> Store {
    let (stack, service) = (container.get("stack").to_owned(), container.get("service").to_owned());
    let (id, name) = (container.get("id").to_owned(), container.get("name").to_owned());
    match mount {
        None => Store { kind: Kind::Layer, name: id, stack, service, container: name },
        Some(mount) if mount.folder == "anonymous" => {
            let slot = container.is_replica().then(|| format!("{stack}-{service}-{}", container.view["slot"]));
            Store {
                kind: Kind::Anonymous,
                container: slot.clone().unwrap_or(name),
                name: slot.unwrap_or(id),
                stack,
                service,
            }
        }
        Some(Mount { volume, .. }) => {
            let (kind, stack) = match FOLDERS.iter().find(|(_, it, _)| volume.starts_with(&format!("{it}/"))) {
                Some((.., stack)) => (Kind::Bind, (*stack).to_owned()),
                None => (Kind::Named, volume.split_once('_').map_or("", |(stack, _)| stack).to_owned()),
            };
            Store { kind, name: volume.clone(), stack, service: String::new(), container: String::new() }
        }
    }
}

/// A store as a running container sees it.
struct View<'o> {
    store: Store,
    container: &'o Container,
    folder: std::path::PathBuf,
    is_writable: bool,
}

/// The stores of the containers that keep running.
fn views(observation: &Observation) -> Vec<View<'_>> {
    let mut views = Vec::new();
    for container in observation
        .containers
        .iter()
        .filter(|it| it.runs() && !matches!(it.get("service"), "seed" | "tool" | "migrate"))
    {
        let Some(root) = &container.root else { continue };
        views.push(View { store: store_of(container, None), container, folder: root.clone(), is_writable: true });
        views.extend(container.mounts.iter().map(|mount| View {
            store: store_of(container, Some(mount)),
            container,
            folder: root.join(&mount.folder),
            is_writable: mount.is_writable,
        }));
    }
    views
}

fn snapshot_key(snapshot: &Value) -> String {
    format!("{}/{} {}", snapshot["stack"], snapshot["name"], snapshot["created_at"])
}

/// The stack that has taken a snapshot.
fn taker(snapshot: &Value) -> String {
    let stack = text(snapshot, "stack");
    snapshot["copy"].as_str().map_or(stack.to_owned(), |copy| format!("{stack}-{copy}"))
}

fn is_copy_of(stack: &str, original: &str) -> bool {
    stack.split_once('-').is_some_and(|(base, _)| base == original)
}

fn number(marker: &str) -> usize {
    marker[MARKER.len()..].parse().unwrap_or(0)
}

impl Model {
    /// Writes a new marker into each store that a running container can write to.
    pub(super) fn mark(&mut self, observation: &mut Observation) {
        let mut written = Vec::new();
        for view in views(observation) {
            if !view.is_writable
                || observation.expires(view.container.get("stack"))
                || observation.expires(&view.store.stack)
            {
                continue;
            }
            self.written += 1;
            let marker = format!("{MARKER}{}", self.written);
            // Its process may have exited.
            if std::fs::write(view.folder.join(&marker), "").is_ok() {
                let mount = view.container.mounts.iter().find(|it| view.folder.ends_with(&it.folder));
                written.extend(mount.map(|mount| (marker.clone(), BTreeSet::from([mount.volume.clone()]))));
                self.stores.entry(view.store).or_default().insert(marker);
            }
        }
        observation.in_volumes.extend(written);
    }

    /// Checks a step, and learns what it has given up.
    pub(super) fn check(&mut self, done: &Done, before: &Observation, after: &Observation) -> Result<(), Finding> {
        self.note_snapshots(done, before, after);
        self.check_backups(done, after).map_err(|text| Invariant::BackupsStay.broken(text))?;
        check_site(done, before, after).map_err(|text| Invariant::SiteStaysUp.broken(text))?;
        self.check_writers(after).map_err(|text| Invariant::DataStays.broken(text))?;
        self.check_data(done, before, after).map_err(|text| Invariant::DataStays.broken(text))?;
        check_host_names(after).map_err(|text| Invariant::DataStays.broken(text))?;
        check_unwritten_folders(done, after).map_err(|text| Invariant::UnwrittenIsNoData.broken(text))?;
        super::status::check(after).map_err(|text| Invariant::StatusIsTrue.broken(text))?;
        check_sent_files(after).map_err(|text| Invariant::FilesMatchRelease.broken(text))?;
        self.check_jobs(done, after).map_err(|text| Invariant::JobsRunOnRequest.broken(text))?;
        self.check_protections(done, before, after).map_err(|text| Invariant::ProtectionsStay.broken(text))?;
        check_snapshot_before_up(done, before, after).map_err(|text| Invariant::ProtectionsStay.broken(text))?;
        for (outcome, other) in done.with_others() {
            let blame = |invariant: Invariant| move |text| invariant.broken(format!("`{}`: {text}", outcome.command));
            if outcome.command.program == "alice" && SECRET.iter().any(|it| outcome.output.contains(it)) {
                return Err(blame(Invariant::SecretsStay)("it shows the secret".to_owned()));
            }
            if !outcome.has_succeeded() || outcome.intent.has("--dry-run") || after.expires(&outcome.intent.stack) {
                continue;
            }
            goal::check_moment(outcome, before, after).map_err(blame(Invariant::SuccessIsTrue))?;
            if other.is_none_or(|other| goal::is_harmless(&other.intent, &outcome.intent)) && !before.is_updating() {
                goal::check_end(outcome, before, after).map_err(blame(Invariant::SuccessIsTrue))?;
                self.check_restore(outcome, before, after).map_err(blame(Invariant::SuccessIsTrue))?;
                self.check_reset(outcome).map_err(blame(Invariant::SuccessIsTrue))?;
            }
        }
        let is_refused = !done.outcomes.is_empty() && done.outcomes.iter().all(|it| it.end == End::Refused);
        if is_refused && !before.is_updating() && before.objects() != after.objects() {
            let changed = Vec::from_iter(before.objects().symmetric_difference(&after.objects()).cloned());
            return Err(Invariant::RefusalChangesNothing.broken(changed.join(", ")));
        }
        let removed = before.volumes.iter().map(|it| text(it, "name"));
        let mut removed = removed.filter(|name| after.volumes.iter().all(|it| it["name"] != *name));
        let rehearsal = done.dry_run.as_ref().filter(|_| done.is_rehearsed);
        match rehearsal.and_then(|said| removed.find(|name| !said.output.contains(name))) {
            Some(name) => Err(Invariant::DryRunIsComplete.broken(format!("it has not named volume {name}"))),
            None => Ok(()),
        }
    }

    /// Remembers what the new snapshots of a step must have.
    fn note_snapshots(&mut self, done: &Done, before: &Observation, after: &Observation) {
        let known: BTreeSet<String> = before.snapshots.iter().map(snapshot_key).collect();
        let mounted: Vec<Store> = views(before).into_iter().map(|view| view.store).collect();
        for snapshot in after.snapshots.iter().filter(|it| !known.contains(&snapshot_key(it))) {
            let warnings = match (&done.backup, &done.outcomes[..]) {
                (Some(backup), _) if backup.status["name"] == snapshot["name"] => backup.status["missing"].to_string(),
                // A pull brings back a known one.
                (_, [it]) if it.intent.command == "snapshot pull" || it.intent.has("--repo") => continue,
                (_, [it]) if snapshot["cause"] == "manual" && it.end == End::Succeeded => it.output.clone(),
                (_, [_]) if snapshot["cause"] != "schedule" => snapshot["skipped"].to_string(),
                // Beside another command, its content is not known.
                _ => continue,
            };
            let mut stores = self.stores.clone();
            stores.retain(|store, _| store.kind != Kind::Bind || mounted.contains(store));
            let taken = Taken { stores, written: self.written, is_seeded: is_seeded(snapshot, before), warnings };
            self.snapshots.insert(snapshot_key(snapshot), taken);
        }
    }

    fn check_backups(&mut self, done: &Done, after: &Observation) -> Result<(), String> {
        let replaces = |it: &Outcome| {
            it.intent.is_restore() || matches!(it.intent.command.as_str(), "volume import" | "volume pin" | "volume mv")
        };
        self.saved.follow(after, done.has_lost_host || done.outcomes.iter().any(replaces));
        let Some(backup) = &done.backup else { return Ok(()) };
        let is_saved = |view: &View<'_>| {
            matches!(view.store.kind, Kind::Named | Kind::Bind)
                && view.container.get("stack") == "shop"
                && !backup.status["missing"].to_string().contains(&view.store.name)
        };
        let oldest = |view: View<'_>| markers_in(&view.folder)?.into_iter().min_by_key(|it| number(it));
        self.saved.check(backup, views(after).into_iter().filter(is_saved).filter_map(oldest))
    }

    fn check_writers(&mut self, after: &Observation) -> Result<(), String> {
        for container in after.containers.iter().filter(|it| !it.get("stack").is_empty()) {
            let stack = container.get("stack");
            // Also those of a container that has exited at once.
            let volumes = container.view["volumes"].as_array().into_iter().flatten().filter_map(Value::as_str);
            for anonymous in volumes.filter(|name| name.chars().all(|it| it.is_ascii_hexdigit())) {
                self.writers.entry(anonymous.to_owned()).or_insert_with(|| stack.to_owned());
            }
            for Mount { volume, .. } in container.mounts.iter().filter(|it| it.is_writable) {
                if is_copy_of(stack, self.writers.entry(volume.clone()).or_insert_with(|| stack.to_owned())) {
                    return Err(format!("the copy {stack} can write to {volume} of its original"));
                }
            }
        }
        Ok(())
    }

    fn check_data(&mut self, done: &Done, before: &Observation, after: &Observation) -> Result<(), String> {
        let views = views(after);
        for view in views.iter().filter(|view| view.store.kind == Kind::Layer) {
            let is_there = |path| view.folder.join(path).symlink_metadata().is_ok();
            if !is_there("bin/sleep") && is_there("proc/self") {
                return Err(format!("container {} has lost the files of its image", view.store.container));
            }
        }
        for container in after.containers.iter().filter(|it| it.get("stack").is_empty()) {
            let mut volumes = container.view["volumes"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let is_new = before.container(container.get("name")).is_none();
            let lost = volumes.find(|name| is_new && !after.volumes_on_disk.contains(*name));
            if let Some(what) = lost.or(Some(container.get("image_id")).filter(|id| !after.images.contains(*id))) {
                return Err(format!("container {} exists, and {what} was removed", container.get("name")));
            }
        }

        let may_destroy = done.may_destroy();
        let mut trashed = BTreeSet::new();
        for (store, markers) in &mut self.stores {
            // A copy gets the markers of its original with a snapshot.
            let is_own = |volume: &&String| match store.kind {
                Kind::Anonymous => self.writers.get(*volume).is_none_or(|writer| *writer == store.stack),
                Kind::Named | Kind::Bind | Kind::Layer => **volume == store.name,
            };
            let mut volumes = markers.iter().filter_map(|marker| before.in_volumes.get(marker)).flatten();
            let volume = volumes.rfind(is_own).map_or("", String::as_str);
            let fates = done.with_others().map(|(outcome, other)| {
                Case { store, volume, before, after, other: other.map(|it| &it.intent) }.fate(outcome)
            });
            // An update that is still in progress replaces containers by itself. The command that began it has warned of `start-first`.
            let is_replaced = (store.kind == Kind::Layer || store.service == "web") && before.is_updating();
            let is_lost = done.has_lost_host && !store.stack.is_empty();
            let of_earlier_steps = match store.kind {
                _ if self.given_up.iter().all(|(it, _)| it != store) => Fate::Stays,
                Kind::Layer => Fate::Deleted,
                Kind::Anonymous | Kind::Named | Kind::Bind => Fate::LeftBehind,
            };
            let fate = if is_replaced || is_lost { Fate::Abandoned } else { fates.fold(of_earlier_steps, Fate::max) };
            let seen = views.iter().filter(|view| view.store == *store);
            let seen: Vec<(&str, Markers)> =
                seen.filter_map(|view| Some((view.container.get("name"), markers_in(&view.folder)?))).collect();
            for marker in markers.clone() {
                let exists = match store.kind {
                    Kind::Layer => after.containers.iter().any(|it| it.get("id") == store.name),
                    _ => after.in_volumes.get(&marker).into_iter().flatten().any(|it| is_own(&it)),
                };
                let lacking = seen.iter().find(|(_, has)| !has.contains(&marker)).map(|(name, _)| name);
                let what = format!(
                    "{:?} {}",
                    store.kind,
                    if store.container.is_empty() { &store.name } else { &store.container }
                );
                match (fate, lacking) {
                    (Fate::Abandoned, _) => {}
                    (_, None) if exists => continue,
                    (Fate::Deleted, _) if store.kind == Kind::Layer || exists || may_destroy => {}
                    (Fate::Deleted | Fate::Replaced, _) if after.in_trash.contains(&marker) => {
                        trashed.insert((store.stack.clone(), marker.clone()));
                    }
                    (Fate::Deleted | Fate::Replaced, _) if exists || after.in_snapshots.contains(&marker) => {}
                    (Fate::Deleted, _) => return Err(format!("{what} is deleted, and cannot come back")),
                    (Fate::Replaced, _) => return Err(format!("{what} is replaced, and no snapshot has its data")),
                    (Fate::LeftBehind, _) if exists => {}
                    (Fate::Stays, Some(name)) if exists => {
                        return Err(format!("{name} runs without the data of {what}"));
                    }
                    (Fate::Stays | Fate::LeftBehind, _) => return Err(format!("{what} has lost its data")),
                }
                markers.remove(&marker);
            }
        }
        self.stores.retain(|_, markers| !markers.is_empty());
        self.note_given_up(done, before, after);
        self.check_undo_of_down(done, trashed, after)?;
        check_snapshots_stay(done, before, after)
    }

    /// An `undo` right after `down -v` brings back all that this has removed. `trashed`: what the present step has moved to the trash.
    fn check_undo_of_down(
        &mut self,
        done: &Done,
        trashed: BTreeSet<(String, String)>,
        after: &Observation,
    ) -> Result<(), String> {
        let removed = std::mem::take(&mut self.removed_by_down);
        let [outcome] = &done.outcomes[..] else { return Ok(()) };
        let intent = &outcome.intent;
        if intent.command == "down" && outcome.end == End::Succeeded && !intent.has("--rmi") {
            self.removed_by_down = trashed;
            return Ok(());
        }

        // The API has another request for it, and a bound client may lack the rights.
        let is_plain_undo = intent.command == "undo" && intent.operands.is_empty() && !intent.has("--dry-run");
        if !is_plain_undo || outcome.command.program != "orch" || outcome.end == End::Interrupted || done.has_lost_host
        {
            return Ok(());
        }
        let is_missing = |marker: &String| !after.in_volumes.contains_key(marker);
        match removed.iter().find(|(stack, marker)| *stack == intent.stack && is_missing(marker)) {
            Some((stack, marker)) => {
                Err(format!("`undo` has not brought back {marker}, which `down -v` has taken from {stack}"))
            }
            None => Ok(()),
        }
    }

    /// A drain warns of an anonymous volume once, and the replacement may wait for several steps. The permission of a command lasts as
    /// long as the container that it removes.
    fn note_given_up(&mut self, done: &Done, before: &Observation, after: &Observation) {
        let earlier = std::mem::take(&mut self.given_up);
        for View { store, container, .. } in views(after) {
            if !matches!(store.kind, Kind::Layer | Kind::Anonymous) || !after.is_leaving(container) {
                continue;
            }
            let mount = container.mounts.iter().find(|it| it.folder == "anonymous" && store.kind == Kind::Anonymous);
            let volume = mount.map_or("", |it| &it.volume);
            let is_allowed = done.with_others().any(|(outcome, other)| {
                let case = Case { store: &store, volume, before, after, other: other.map(|it| &it.intent) };
                case.fate(outcome) >= Fate::Deleted
            });
            let entry = (store, container.get("id").to_owned());
            if is_allowed || earlier.contains(&entry) {
                self.given_up.insert(entry);
            }
        }
    }

    /// After `down -v`, no later container of the database can find old data in an anonymous volume.
    fn check_reset(&self, outcome: &Outcome) -> Result<(), String> {
        let intent = &outcome.intent;
        let is_reset = intent.command == "down" && intent.has("-v") && intent.operands.is_empty();
        let slot = format!("{}-db-1", intent.stack);
        let stays = self.stores.keys().any(|it| it.kind == Kind::Anonymous && it.name == slot);
        if is_reset && stays && outcome.end == End::Succeeded && !intent.has_feature("nmae") {
            return Err(format!("the anonymous volume of {slot} still has its data"));
        }
        Ok(())
    }

    /// A restore that has succeeded has brought back the data of its snapshot, and has left none that was written later.
    fn check_restore(&self, outcome: &Outcome, before: &Observation, after: &Observation) -> Result<(), String> {
        let intent = &outcome.intent;
        let is_restored =
            |name: &&Value| after.events.iter().any(|it| it["action"] == "restore" && it["name"] == **name);
        let is_meant = |it: &&Value| match intent.operands.first().filter(|name| *name != "latest") {
            Some(name) => it["name"] == *name,
            None => is_restored(&&it["name"]),
        };
        let pulled = after.snapshots.iter().filter(|_| intent.has("--repo"));
        let snapshot = before.snapshots.iter().chain(pulled).filter(|it| taker(it) == intent.stack).rfind(is_meant);
        if let Some(snapshot) = snapshot.filter(|_| intent.command == "undo") {
            check_undo(snapshot, before.releases.get(&intent.stack).map_or(&[], Vec::as_slice))?;
        }
        let known = snapshot.filter(|_| intent.is_restore()).and_then(|it| self.snapshots.get(&snapshot_key(it)));
        let Some(Taken { stores, written, is_seeded, warnings }) = known else { return Ok(()) };
        let has_seeded = after.events_of(&intent.stack, "seed").any(|it| it["action"] == "start");
        if *is_seeded && has_seeded && !intent.has("--data-only") {
            return Err("the job has run again on data that has its result".to_owned());
        }
        let views = views(after);
        let is_own = |it: &&View<'_>| it.store.stack == intent.stack && it.container.get("stack") == intent.stack;
        let own: Vec<&View<'_>> = views.iter().filter(is_own).filter(|it| it.store.kind != Kind::Layer).collect();
        let mut has_any = false;
        for view in &own {
            let (Some(then), Some(now)) = (stores.get(&view.store), markers_in(&view.folder)) else { continue };
            has_any = true;
            let key = match view.store.kind {
                Kind::Anonymous => "anonymous",
                _ => view.store.name.rsplit(['_', '/']).next().unwrap_or_default(),
            };
            let is_warned_of =
                outcome.warns_of(key) || view.store.kind == Kind::Bind && warnings.contains(&view.store.name);
            if (!then.is_subset(&now) || now.iter().any(|it| number(it) > *written)) && !is_warned_of {
                return Err(format!(
                    "{:?} {} does not have the data of the snapshot",
                    view.store.kind, view.store.name
                ));
            }
        }
        let had_any = stores.keys().any(|it| it.stack == intent.stack && it.name.ends_with("data"));
        // A volume may be in the snapshot without a marker.
        let saved = || snapshot.and_then(|it| it["volumes"].as_array()).into_iter().flatten();
        let is_missed = |name: &String| name.ends_with("data") && saved().all(|it| it["name"] != *name);
        if had_any && !has_any && own.iter().any(|it| is_missed(&it.store.name)) {
            return Err("no volume has got data".to_owned());
        }
        Ok(())
    }

    fn check_protections(&mut self, done: &Done, before: &Observation, after: &Observation) -> Result<(), String> {
        // `down` keeps them for a way back, but `down -v` does not. A new release may be one without the service.
        let forgets = done.outcomes.iter().any(|it| it.intent.has("-v") || it.intent.command == "ci");
        let is_down = |service: &str| after.stacks.iter().all(|it| service != format!("{}_web", text(it, "name")));
        let known = std::mem::replace(&mut self.protections, after.protections.clone());
        self.protections.extend(known.clone().into_iter().filter(|(service, _)| !forgets && is_down(service)));
        for (service, had) in &known {
            // As in two steps: after `down -v` of this stack, the other command of the step has nothing to keep.
            let resets = |it: &Outcome| {
                let is_own = *service == format!("{}_web", it.intent.stack);
                let is_reset = it.intent.command == "down" && it.intent.has("-v") && it.end != End::Refused;
                is_own && is_reset && done.outcomes.len() > 1
            };
            let may_lift = |it: &Outcome, key| {
                it.intent.applies_file() && it.intent.command != "run" || it.warns_of(key) || resets(it)
            };
            let mut lost = after.protections.get(service).into_iter().flat_map(|has| had.difference(has));
            if let Some(key) =
                lost.find(|key| !done.outcomes.iter().any(|it| may_lift(it, key)) && !before.is_updating())
            {
                return Err(format!("service {service} has lost its `{key}` without a warning"));
            }
        }
        Ok(())
    }

    fn check_jobs(&mut self, done: &Done, after: &Observation) -> Result<(), String> {
        for (stack, service) in &self.ended {
            let is_replica = |it: &&Value| it["attributes"]["slot"] != "0";
            let has_run = after
                .events_of(stack, service)
                .filter(is_replica)
                .any(|it| matches!(text(it, "action"), "start" | "restart"));
            if has_run && !done.outcomes.iter().any(|it| may_run(&it.intent, stack, service)) {
                return Err(format!("service {service} of {stack} has run again"));
            }
        }
        let jobs =
            || after.tasks.iter().filter(|it| matches!(text(it, "service"), "seed" | "tool") && it["one_off"] == false);
        let key = |task: &Value| (text(task, "stack").to_owned(), text(task, "service").to_owned());
        self.ended = jobs().map(key).collect();
        // A request may still wait for its turn.
        jobs()
            .filter(|it| it["status"]["state"] != "exited" || it["again"] == true || it["up_to_date"] == false)
            .for_each(|it| _ = self.ended.remove(&key(it)));
        Ok(())
    }
}

/// A manual snapshot goes only by a command that names it. One without volumes has only settings, which go with the state of the
/// cluster: `cluster leave` must then name it.
fn check_snapshots_stay(done: &Done, before: &Observation, after: &Observation) -> Result<(), String> {
    let stays: BTreeSet<String> = after.snapshots.iter().map(snapshot_key).collect();
    for snapshot in before.snapshots.iter().filter(|it| it["cause"] == "manual" && !stays.contains(&snapshot_key(it))) {
        let name = text(snapshot, "name");
        let has_only_settings = snapshot["volumes"].as_array().is_some_and(Vec::is_empty);
        let gives_it_up = |it: &Outcome| match it.intent.command.as_str() {
            "cluster leave" => has_only_settings && it.warns_of(&format!("{}/{name} is gone", text(snapshot, "stack"))),
            "snapshot rm" => it.intent.names(name),
            // A stack and its copies share their names.
            _ => it.intent.names(name) && it.intent.has("--force") && it.intent.stack == taker(snapshot),
        };
        if !done.outcomes.iter().any(gives_it_up) {
            return Err(format!("snapshot {name} is gone"));
        }
    }
    Ok(())
}

/// `undo` returns to the moment at which the last ready release was left, or takes back a later step. `releases`: the present one first.
fn check_undo(snapshot: &Value, releases: &[Value]) -> Result<(), String> {
    let Some(present) = releases.first() else { return Ok(()) };
    let is_later = releases.iter().all(|it| it["snapshot"] != snapshot["name"])
        && text(snapshot, "created_at") > text(present, "created_at");
    let is_redo = snapshot["cause"] == "restore" && present["snapshot"] == snapshot["name"];
    let is_of_down = text(snapshot, "name").starts_with("down-") && present["snapshot"] == snapshot["name"];
    // A way back has left those between it and its target.
    let is_taken_back =
        |place: usize| releases[..place].iter().any(|it| it["origin"] == "rollback" || it["origin"] == "restore");
    let mut ready = (1..releases.len()).filter(|place| releases[*place]["result"] == "ready").peekable();
    let first = ready.peek().copied();
    let mut meant = ready
        .filter(|place| Some(*place) == first || first.is_some_and(is_taken_back))
        .map(|place| &releases[place - 1]);
    let left = meant
        .find(|it| it["snapshot"] == snapshot["name"])
        .unwrap_or(first.map_or(present, |place| &releases[place - 1]));
    if is_later
        || is_redo
        || is_of_down
        || first.is_some_and(is_taken_back) && present["snapshot"] == snapshot["name"]
        || left["snapshot"] == snapshot["name"]
    {
        return Ok(());
    }
    Err(format!("it has restored {}, and release {} has left the last ready one", snapshot["name"], left["number"]))
}

/// An `up` whose migration fails leaves the web service running, and so does each command that is not meant to stop a container.
fn check_site(done: &Done, before: &Observation, after: &Observation) -> Result<(), String> {
    let [Outcome { intent, command, .. }] = &done.outcomes[..] else { return Ok(()) };
    let serves = |observation: &Observation| observation.replicas(&intent.stack, "web").any(Container::runs);
    let ends_site = ["--rollback", "--scale web=0", "--exit-code-from"].iter().any(|it| intent.has(it));
    let is_bad_release =
        intent.command == "up" && intent.has_feature("bad-migration") && !intent.has_feature("no-web") && !ends_site;
    let is_harmless = match intent.command.split_once(' ').unwrap_or((&intent.command, "")) {
        (_, "prune") | ("plan" | "start" | "job" | "secret", _) | ("volume", "create" | "rm") => true,
        ("snapshot", verb) => verb != "restore",
        ("rm", _) => !intent.has("-s"),
        _ => false,
    };
    let may_end = before.is_updating() || after.is_updating() && !is_bad_release || before.expires(&intent.stack);
    if (is_bad_release || is_harmless) && serves(before) && !serves(after) && !may_end {
        return Err(format!("`{command}` has taken the site down"));
    }
    Ok(())
}

/// A database that names its folder after its host finds that folder again, whatever has happened to its container.
fn check_host_names(after: &Observation) -> Result<(), String> {
    for view in views(after).iter().filter(|view| view.folder.ends_with("data")) {
        let entries = std::fs::read_dir(&view.folder).into_iter().flatten().flatten();
        let mut names = Vec::from_iter(entries.map(|entry| entry.file_name().to_string_lossy().into_owned()));
        names.retain(|name| name.starts_with(NODE_PREFIX));
        if names.len() > 1 {
            return Err(format!("the database on {} has had several host names: {names:?}", view.store.name));
        }
    }
    Ok(())
}

fn check_unwritten_folders(done: &Done, after: &Observation) -> Result<(), String> {
    // A backup is for a bare host, which lacks every folder.
    let reads_backup = |outcome: &&Outcome| {
        let intent = &outcome.intent;
        intent.command == "snapshot verify" || intent.has("--repo") || intent.names("latest")
    };
    let outcomes = done.outcomes.iter().chain(&done.dry_run).filter(|outcome| !reads_backup(outcome));
    let output = outcomes.flat_map(|outcome| outcome.output.lines());
    let objections = output.filter(|line| line.starts_with("warning:") || line.starts_with("error:"));
    let problems = after.problems.iter().flatten().map(|problem| text(problem, "message"));

    // The answer of the API has the plan in the same line as its warnings.
    let mut sentences = objections.filter(|line| !line.starts_with("warning: {")).chain(problems);
    match sentences.find(|line| UNWRITTEN.iter().any(|folder| line.contains(folder))) {
        Some(line) => Err(format!("no container has written to the folder in `{line}`")),
        None => Ok(()),
    }
}

fn check_sent_files(after: &Observation) -> Result<(), String> {
    for container in &after.containers {
        let own = text(&container.view["labels"], CONFIGURATION);
        if let Some(sent) = container.sent_version.as_ref().filter(|sent| *sent != own) {
            return Err(format!("{} of version {own} has the files of version {sent}", container.get("name")));
        }
    }
    Ok(())
}

fn check_snapshot_before_up(done: &Done, before: &Observation, after: &Observation) -> Result<(), String> {
    let [outcome] = &done.outcomes[..] else { return Ok(()) };
    let (intent, database) = (&outcome.intent, format!("{}-db-1", outcome.intent.stack));
    let id = |observation: &Observation| observation.container(&database).map(|it| it.get("id").to_owned());
    let is_recreated = id(before).zip(id(after)).is_some_and(|(former, new)| former != new);
    let newest =
        |observation: &Observation| observation.snapshots.iter().rfind(|it| it["cause"] == "up").map(snapshot_key);
    if intent.applies_file()
        && intent.has_feature("before_up")
        && is_recreated
        && !before.is_updating()
        && newest(before) == newest(after)
    {
        return Err(format!("`{}` has recreated the database without the snapshot of `before_up`", outcome.command));
    }
    Ok(())
}
