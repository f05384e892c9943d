//! What has got worse in a step: the new situation against the last known facts.
//!
//! A port, route or service that a changed file adds is asked for, and is no worsening.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::intent::{Intent, Outcome};
use super::observation::{Observation, text};
use super::probe::Reach;
use super::situation::{Aspect, Fact, Situation, Subject};
use super::stack_file::KEY;
use super::world::Done;

/// What must go with a worsening.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// A warning or a problem, in the step or in the one that has begun the change.
    Announcement,
    /// The same in the step itself.
    AnnouncementNow,
    /// A warning, unless no person could see one, and a problem too.
    Problem,
    /// No announcement excuses it.
    Never,
}

/// A difference for the worse.
#[derive(Debug)]
pub(super) struct Worsening {
    pub(super) stack: String,
    pub(super) text: String,
    /// An announcement has one of these words.
    pub(super) names: Vec<String>,
    pub(super) need: Need,
}

/// A step, with the hosts before and after it.
#[derive(Clone, Copy)]
pub(super) struct Change<'c> {
    pub(super) done: &'c Done,
    pub(super) before: &'c Observation,
    pub(super) after: &'c Observation,
}

impl Change<'_> {
    /// Whether a command of the step acts on this stack, and is of the wanted kind.
    pub(super) fn has(&self, stack: &str, wanted: impl Fn(&Intent) -> bool) -> bool {
        let mut intents = self.done.outcomes.iter().map(|it| &it.intent);
        intents.any(|it| (it.stack == stack || it.has_feature("nmae")) && !it.has("--dry-run") && wanted(it))
    }
}

/// The last clear answer of each probe.
#[derive(Debug, Default)]
pub(super) struct Known {
    facts: Situation,
    /// The subjects whose service the user has given up. A file that adds it again begins a new one; a way back does not.
    given_up: BTreeSet<Subject>,
    /// The number of the present content of the secret.
    key: u64,
}

impl Known {
    /// What has got worse. The new facts become the known ones.
    pub(super) fn compare(&mut self, change: Change<'_>, now: Situation) -> Vec<Worsening> {
        self.forget(change);
        let mut found = starts(change);
        for (subject, fact) in &now {
            if !self.given_up.contains(subject) || change.has(&subject.stack, Intent::is_way_back) {
                found.extend(self.worsening(change, subject, fact, &now));
            }
        }
        self.learn(now);
        let updates = change.done.outcomes.iter().filter(|it| it.has_succeeded());
        self.key = updates.filter_map(new_key).fold(self.key, u64::max);
        found
    }

    pub(super) fn learn(&mut self, now: Situation) {
        for (subject, fact) in now {
            if fact != Fact::Silent {
                self.given_up.remove(&subject);
                self.facts.insert(subject, fact);
            } else if self.facts.get(&subject) == Some(&Fact::Reach(Reach::Closed)) {
                self.facts.remove(&subject);
            }
        }
    }

    /// Drops the facts about data that a command has deleted or replaced. `Invariant::DataStays` judges those commands.
    fn forget(&mut self, change: Change<'_>) {
        let Change { done, after, .. } = change;
        let chooses_data =
            done.outcomes.iter().any(|it| matches!(it.intent.command.as_str(), "volume import" | "volume pin"));
        self.facts.retain(|subject, fact| {
            let Subject { stack, service, aspect } = subject;
            let is_reset = change.has(stack, |it| it.command == "ci" || it.command == "down" && it.has("-v"));
            let is_deployed = after.stacks.iter().any(|it| it["name"] == *stack);
            let is_given_up =
                after.expires(stack) || is_reset || is_deployed && after.service(stack, service).is_none();
            if is_given_up {
                self.given_up.insert(subject.clone());
            }
            let (Aspect::Mount(target), Fact::Data(source, markers)) = (aspect, fact) else { return true };
            if !done.has_lost_host {
                markers.retain(|marker| after.in_volumes.get(marker).is_some_and(|all| all.contains(source)));
            }
            let is_unmounted = after.replicas(stack, service).any(|it| {
                it.runs() && !after.is_leaving(it) && it.mounts.iter().all(|mount| mount.folder != target[1..])
            });
            !(is_given_up || is_unmounted || chooses_data || change.has(stack, Intent::is_restore))
        });
    }

    fn worsening(&self, change: Change<'_>, subject: &Subject, fact: &Fact, now: &Situation) -> Option<Worsening> {
        let Subject { stack, service, aspect } = subject;
        let is_way_back = change.has(stack, Intent::is_way_back);
        let host = format!("{stack}.test");
        let (text, names, need) = match (aspect, self.facts.get(subject)?, fact) {
            (Aspect::Port(port), Fact::Reach(former), Fact::Reach(reach)) if reach > former => {
                let login = Subject { aspect: Aspect::Route("/"), ..subject.clone() };
                let needs_login = |facts: &Situation| facts.get(&login) == Some(&Fact::Reach(Reach::Closed));
                let passes_login = *reach == Reach::Open && needs_login(&self.facts) && needs_login(now);
                if *former == Reach::Closed && !is_way_back && !passes_login {
                    return None;
                }
                (format!("port {port} was {former:?} and is {reach:?}"), vec![port.to_string()], Need::Announcement)
            }
            (Aspect::Route(path), Fact::Reach(Reach::Closed), Fact::Reach(Reach::Open)) => (
                format!("{host}{path} needs no login any more"),
                vec![host, "basic_auth".to_owned()],
                Need::Announcement,
            ),
            (Aspect::WayOut(port), Fact::Reach(Reach::Closed), Fact::Reach(Reach::Open)) => {
                (format!("{service} reaches port {port} outside"), vec!["egress".to_owned()], Need::Announcement)
            }
            (Aspect::Key, Fact::Key(former), Fact::Key(key)) => {
                let comes_back = is_way_back && change.before.service(stack, service).is_none();
                if key >= former && !(comes_back && *key < self.key) {
                    return None;
                }
                (format!("{service} has the former content {key} of {KEY}"), vec![KEY.to_owned()], Need::Announcement)
            }
            (Aspect::Backups, Fact::Scheduled(true), Fact::Scheduled(false)) => {
                let names = ["backup", "backups", "schedule"].map(str::to_owned);
                ("the backups have ended".to_owned(), names.into(), Need::Announcement)
            }
            (Aspect::Mount(target), Fact::Data(former, had), Fact::Data(source, has)) if !had.is_subset(has) => {
                let name = |source: &str| source.rsplit('/').next().unwrap_or_default().to_owned();
                let text = format!("{target} of {service} lacks data of {former}, and shows {source}");
                (text, vec![name(former), name(source)], need_of_data(change, stack, former, source)?)
            }
            _ => return None,
        };
        Some(Worsening { stack: stack.clone(), text, names, need })
    }
}

/// What must go with a mount that lacks data; `None` = `Invariant::DataStays` judges it.
fn need_of_data(change: Change<'_>, stack: &str, former: &str, source: &str) -> Option<Need> {
    let has_replica = change.before.volumes.iter().any(|it| it["name"] == source && it["replica"].is_object());
    if former != source {
        Some(if change.has(stack, Intent::applies_file) { Need::Problem } else { Need::Announcement })
    } else if change.done.has_lost_host {
        Some(if has_replica { Need::Problem } else { Need::Never })
    } else {
        source.contains('/').then_some(Need::Never)
    }
}

/// The number of the content that a command gives to the secret.
fn new_key(outcome: &Outcome) -> Option<u64> {
    outcome.intent.operands.iter().find_map(|it| it.strip_prefix("%key")?.parse().ok())
}

/// Whether a request asks for the start of a service that is stopped or has completed.
fn covers(intent: &Intent, stack: &str, service: &str) -> bool {
    let is_named = intent.operands.iter().any(|it| {
        it == service || *it == format!("{stack}_{service}") || it.starts_with(&format!("{stack}-{service}-"))
    });
    let is_own = intent.stack == stack || intent.has_feature("nmae");
    let is_dependency = !intent.has("--no-deps")
        && (service == "migrate" && intent.names("seed") || matches!(service, "db" | "migrate") && intent.names("web"));
    match intent.command.as_str() {
        "up" | "start" | "restart" | "ci" => is_own && (intent.operands.is_empty() || is_named || is_dependency),
        "run" => is_own && is_dependency,
        "rollback" | "undo" | "snapshot restore" | "reset" => is_own,
        "container start" | "container restart" => is_named,
        "job run" | "scale" | "service scale" | "service update" | "service rollback" => {
            let is_scaled =
                intent.operands.iter().filter_map(|it| it.split_once('=')).any(|(it, _)| it.ends_with(service));
            is_own && (is_named || is_scaled)
        }
        _ => false,
    }
}

/// The services that were stopped or had completed, and have started although no request covers them; and the tools that have run again.
fn starts(change: Change<'_>) -> Vec<Worsening> {
    let Change { done, before, after } = change;
    let mut services: BTreeMap<(&str, &str), Vec<&Value>> = BTreeMap::new();
    for task in before.tasks.iter().filter(|it| it["one_off"] != true && !before.is_updating()) {
        services.entry((text(task, "stack"), text(task, "service"))).or_default().push(task);
    }
    let has_completed = |task: &&Value| {
        let has_succeeded = task["status"]["state"] == "exited" && task["status"]["exit_code"] == 0;
        has_succeeded && task["desired"] == "running" && task["again"] != true && task["up_to_date"] == true
    };
    let mut found = Vec::new();
    for ((stack, service), tasks) in services {
        let is_start =
            |it: &Value| it["attributes"]["slot"] != "0" && matches!(text(it, "action"), "start" | "restart");
        if !after.events_of(stack, service).any(is_start) || before.expires(stack) {
            continue;
        }
        let is_tool = service == "tool" && tasks.iter().all(has_completed);
        let rests = tasks.iter().all(|it| it["desired"] == "stopped" || has_completed(it));
        if is_tool || rests && !done.outcomes.iter().any(|it| covers(&it.intent, stack, service)) {
            found.push(Worsening {
                stack: stack.to_owned(),
                text: format!("{service} was stopped or had completed, and has started"),
                names: vec![service.to_owned()],
                need: Need::AnnouncementNow,
            });
        }
    }
    found
}
