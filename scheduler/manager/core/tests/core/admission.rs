//! Random commands of every kind in a cluster: whichever command makes a change, the guards hold.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_assignment::NodeReport;
use orch_core::security::SecurityCommand;
use orch_core::{
    Act, Action, AttachTask, AutoUpdateCommand, AutoUpdateStep, Availability, BackupCommand, ChangeObject,
    ClusterSettings, Command, DataCommand, DetachTask, Down, EncryptionCommand, IngressCommand, LabelObject,
    MemberChange, MoveTask, Naming, NewNetwork, NewObject, NewVolume, NodeState, ObjectKind, Outcome, PlaceVolume,
    PutService, Report, ReportOrder, ReserveAddress, RestoreStack, RestoreTarget, RunOneOff, Scale, SetTaskDesired,
    StartRun, State, TaggedImage, TrustCommand, UpOptions, UpdateNode, UpdateService, VolumeStep,
};
use orch_spec::id::{NodeId, TaskId};
use orch_spec::model::{ContentBytes, StackSpec};
use orch_spec::request::{ActOptions, Change, DownOptions, Effect, Services};
use orch_spec::task::DesiredTask;

use crate::fleet::Fleet;
use crate::turbulence::Dice;
use crate::world::stack;

/// Versions of a stack with ever more protections. The last one fails, and is rolled back.
const VERSIONS: [&str; 4] = [
    "services: {web: {image: 'web:1', x-ingress: {host: a.test, tls: none}, x-auto-update: 1h}, db: {image: db, volumes: ['data:/d']}}
volumes: {data: {}}",
    "services:
  web: {image: 'web:2', x-ingress: {host: a.test, tls: none, allow: [10.0.0.0/8]}, x-egress: [], secrets: [word]}
  db: {image: 'db:2', volumes: ['data:/d']}
  job: {image: job, deploy: {mode: replicated-job}}
volumes: {data: {x-replicate: 10s}}
secrets: {word: {external: true}}",
    "services: {web: {image: 'web:3', runtime: runsc}}",
    "services: {web: {image: broken, x-ingress: {host: a.test, tls: none, allow: [10.1.0.0/16]}, deploy: {update_config: {failure_action: rollback}}}}",
];

struct Draw<'d> {
    dice: &'d mut Dice,
    fleet: &'d Fleet,
    files: &'d [Arc<StackSpec>],
}

impl Draw<'_> {
    fn one_of<T: Clone + Default>(&mut self, items: impl IntoIterator<Item = T>) -> T {
        let items: Vec<T> = items.into_iter().collect();
        items.get(self.dice.roll(items.len().max(1))).cloned().unwrap_or_default()
    }

    fn coin(&mut self) -> bool {
        self.dice.roll(2) == 0
    }

    fn task(&mut self) -> TaskId {
        self.one_of(self.fleet.state.tasks.keys().cloned())
    }

    fn node(&mut self) -> NodeId {
        self.one_of(self.fleet.state.nodes.keys().cloned())
    }

    /// A step of a snapshot or a restore, as the leader proposes them in turn.
    fn data(&mut self) -> DataCommand {
        let (state, stack) = (&self.fleet.state, "web".to_owned());
        let id = format!("s{}", self.fleet.log.len());
        let source = self.one_of(state.listed_snapshots(None).into_iter().map(|it| it.id.clone()));
        let filling = state.snapshots.values().find(|it| it.phase == orch_core::SnapshotPhase::Filling);
        match (state.restores.keys().next(), filling) {
            (Some(id), _) => DataCommand::Exchanged {
                id: id.clone(),
                kept: BTreeMap::new(),
                folder_ids: BTreeMap::new(),
                is_incomplete: self.coin(),
            },
            (_, Some(it)) if it.name.is_empty() => {
                let target = RestoreTarget::Stack {
                    name: stack,
                    data_only: self.coin(),
                    equal_images: BTreeMap::new(),
                    folders: BTreeMap::new(),
                    spared: BTreeMap::new(),
                    reset: None,
                };
                DataCommand::Restore(Box::new(RestoreStack {
                    source,
                    id: it.id.clone(),
                    copied: BTreeSet::new(),
                    target,
                }))
            }
            (_, Some(it)) => DataCommand::Complete {
                id: it.id.clone(),
                paused_ms: 0,
                sizes: BTreeMap::new(),
                folder_ids: BTreeMap::new(),
                images: Default::default(),
                force: false,
            },
            _ if source.is_empty() || self.coin() => DataCommand::Begin { id, stack, naming: Some(Naming::default()) },
            _ => DataCommand::Reserve { id, stack, nodes: BTreeSet::new() },
        }
    }

    /// A random command of the variant that follows this one; the first follows the last. A new variant needs its place in the circle.
    fn after(&mut self, command: &Command) -> Command {
        let (stack, kind, name) = ("web".to_owned(), ObjectKind::Secret, "word".to_owned());
        let service = self.one_of(["web", "web", "db", "job"]).to_owned();
        let record = self.fleet.state.stacks.get("web").and_then(|it| it.services.get(&service));
        let spec = record.map(|it| self.fleet.state.revision(it.revision).spec.clone()).unwrap_or_default();
        let content = Arc::new(ContentBytes(vec![self.one_of([1, 2])]));
        let (task, node, coin) = (self.task(), self.node(), self.coin());
        match command {
            Command::Tick => {
                Command::ApplyStack(self.fleet.request(&self.one_of(self.files.to_vec()), UpOptions::default()))
            }
            Command::ApplyStack(_) => {
                let services = if coin { Services::All } else { Services::Named([service].into()) };
                let effect = match self.dice.roll(3) {
                    0 => Effect::Down(DownOptions { volumes: self.coin(), ..DownOptions::default() }),
                    1 => Effect::Act(Action::Restart, ActOptions::default()),
                    _ => Effect::Wait { since: None },
                };
                Command::Change { stack, change: Box::new(Change::new(services.into(), effect)) }
            }
            Command::Change { .. } => {
                Command::RemoveStack(Down { stack, volumes: coin, remove_orphans: true, ..Down::default() })
            }
            Command::RemoveStack(_) => Command::Act(Act {
                stack,
                services: vec![service],
                tasks: Vec::new(),
                action: [Action::Start, Action::Stop, Action::Restart, Action::Remove][self.dice.roll(4)],
                timeout: None,
                signal: None,
                no_deps: false,
                remove_volumes: false,
                stop: coin,
                implicit: false,
                for_snapshot: None,
            }),
            Command::Act(_) => {
                Command::Scale(Scale { stack, services: [(service, self.one_of(0..3))].into(), ..Scale::default() })
            }
            Command::Scale(_) => Command::RunOneOff(RunOneOff {
                spec: None,
                stack,
                files: Vec::new(),
                service,
                one_off: spec,
                container_name: None,
                start: true,
                no_deps: coin,
                use_aliases: false,
                remove_orphans: false,
                ignore_orphans: false,
                remove_ended: false,
                unread_secrets: Default::default(),
                images: BTreeMap::new(),
            }),
            Command::RunOneOff(_) => {
                let desired = if coin { DesiredTask::Removed } else { DesiredTask::Stopped };
                Command::SetTaskDesired(SetTaskDesired {
                    task,
                    desired,
                    timeout: None,
                    signal: None,
                    remove_volumes: false,
                })
            }
            Command::SetTaskDesired(_) => {
                Command::Report { node, turn: ReportOrder::default(), report: NodeReport::Underlay(BTreeMap::new()) }
            }
            Command::Report { .. } => {
                let report = NodeReport::Applied { version: 1 };
                Command::Reports(vec![Report { node, turn: ReportOrder::default(), report }])
            }
            Command::Reports(_) => Command::CreateNetwork(NewNetwork { name: "extra".into(), ..NewNetwork::default() }),
            Command::CreateNetwork(_) => Command::RemoveNetwork { name: self.one_of(["extra", "web_default"]).into() },
            Command::RemoveNetwork { .. } => Command::CreateVolume(NewVolume { name, ..NewVolume::default() }),
            Command::CreateVolume(_) => Command::RemoveVolume { name: self.one_of(["word", "web_data"]).to_owned() },
            Command::RemoveVolume { .. } => {
                Command::PlaceVolume(PlaceVolume { volume: "web_data".to_owned(), step: VolumeStep::Pin { node } })
            }
            Command::PlaceVolume(_) => {
                Command::CreateObject(NewObject { kind, name, content, labels: BTreeMap::new() })
            }
            Command::CreateObject(_) => Command::ChangeObject(ChangeObject { kind, name, content }),
            Command::ChangeObject(_) => {
                Command::LabelObject(LabelObject { kind, name, labels: [(stack, service)].into(), version: 1 })
            }
            Command::LabelObject(_) => Command::RemoveObject { kind, name },
            Command::RemoveObject { .. } => Command::ReserveAddress(ReserveAddress {
                network: "extra".into(),
                holder: name,
                ..ReserveAddress::default()
            }),
            Command::ReserveAddress(_) => {
                Command::AttachTask(AttachTask { task, network: "extra".into(), ..AttachTask::default() })
            }
            Command::AttachTask(_) => Command::DetachTask(DetachTask { task, network: "extra".into() }),
            Command::DetachTask(_) => Command::ReleaseAddress { network: "extra".into(), holder: name },
            Command::ReleaseAddress { .. } => Command::Member(MemberChange::Promote { id: 7 }),
            Command::Member(_) => Command::Security(SecurityCommand::Revoke { name }),
            Command::Security(_) => Command::FormCluster(ClusterSettings::default()),
            Command::FormCluster(_) => {
                Command::Encryption(if coin { EncryptionCommand::On } else { EncryptionCommand::Off })
            }
            Command::Encryption(_) => {
                Command::ObserveNode { node, state: if coin { NodeState::Ready } else { NodeState::Suspect } }
            }
            Command::ObserveNode { .. } => {
                Command::ObserveNodes([(node, NodeState::Ready), (self.node(), NodeState::Ready)].into())
            }
            Command::ObserveNodes(_) => Command::ObserveSilence { node, down_since: 0, silent_ms: 60_000 },
            Command::ObserveSilence { .. } => Command::RecordPlatforms([(name, "linux/amd64".to_owned())].into()),
            Command::RecordPlatforms(_) => {
                let finding = orch_core::Finding { content: orch_core::PathContent::Data, ..Default::default() };
                let found = [("/srv".to_owned(), [(node, finding)].into())].into();
                Command::RecordFolders(orch_core::FolderSurvey {
                    stack,
                    found,
                    is_requested: coin,
                    ..Default::default()
                })
            }
            Command::RecordFolders(_) => {
                let availability = Some(if coin { Availability::Active } else { Availability::Pause });
                Command::UpdateNode(UpdateNode { node, availability, ..UpdateNode::default() })
            }
            Command::UpdateNode(_) => Command::RemoveNode { node, force: false },
            Command::RemoveNode { .. } => {
                Command::StartRun(StartRun { stack, job: "job".to_owned(), scheduled_at: None })
            }
            Command::StartRun(_) => Command::MoveTask(MoveTask { task, to: node }),
            Command::MoveTask(_) => {
                let mut spec = (*spec).clone();
                spec.runtime = coin.then(|| "runsc".to_owned());
                Command::UpdateService(UpdateService {
                    stack,
                    service,
                    spec: spec.into(),
                    image_id: String::new(),
                    replicas: None,
                    force: true,
                })
            }
            Command::UpdateService(_) => {
                let mut request = crate::put::unchanged(self.fleet, &service);
                let spec = Arc::make_mut(&mut request.spec);
                spec.image = self.one_of(["web:1", "web:4", "broken"]).to_owned();
                spec.runtime = (self.dice.roll(8) == 0).then(|| "runsc".to_owned());
                Command::PutService(PutService { is_rollback: coin, ..request })
            }
            Command::PutService(_) => Command::RollbackService { stack, service },
            Command::RollbackService { .. } => Command::RollbackStack { stack, release: coin.then_some(1) },
            Command::RollbackStack { .. } => Command::Ingress(IngressCommand::Renew("a.test".to_owned())),
            Command::Ingress(_) => {
                let id = format!("sha256:{}", self.fleet.log.len());
                let step = AutoUpdateStep::Found(TaggedImage { digest: id.clone(), id });
                Command::AutoUpdate(AutoUpdateCommand {
                    stack,
                    service,
                    version: record.map(|it| it.version()).unwrap_or_default(),
                    step,
                })
            }
            Command::AutoUpdate(_) => Command::Trust(TrustCommand::Remove(Vec::new())),
            Command::Trust(_) => {
                Command::Notification { name: "team".to_owned(), command: orch_core::NotificationCommand::Remove }
            }
            Command::Notification { .. } => Command::Confirm { stack: "web".to_owned(), objects: Vec::new() },
            Command::Confirm { .. } => Command::Backups(BackupCommand::End),
            Command::Backups(_) => Command::Data(self.data()),
            Command::Data(_) => Command::Tick,
        }
    }

    /// One command of each variant.
    fn all(&mut self) -> Vec<Command> {
        let first = self.after(&Command::Tick);
        std::iter::successors(Some(first), |last| (*last != Command::Tick).then(|| self.after(last))).collect()
    }
}

fn check_guards(before: &State, state: &State, command: &Command, outcome: &Outcome) {
    let Ok(answer) = &outcome.result else {
        return assert_eq!(
            *state,
            State { index: state.index, time: state.time, ..before.clone() },
            "a refusal has changed it"
        );
    };
    for (id, revision) in &state.revisions {
        assert!(before.revisions.get(id).is_none_or(|former| former == revision), "a stored revision was rewritten");
        assert!(revision.spec.check_runtime().is_ok(), "a runtime that orch lacks was admitted");
    }
    let is_up = matches!(command, Command::ApplyStack(_));
    for route in before.routes().filter(|it| it.route.is_restricted() && !is_up) {
        let now = state.routes().find(|it| it.route.place() == route.route.place());
        assert!(now.is_none_or(|it| it.route.allow == route.route.allow), "`allow` has changed without `up`");
    }
    for (name, service) in state.stacks.values().flat_map(|stack| &stack.services) {
        let (revision, former) =
            (state.revision(service.revision), before.stacks.get("web").and_then(|it| it.services.get(name)));
        let is_warned = answer.warnings.iter().any(|it| it.contains("x-egress"))
            || state.events.since(before.index).any(|event| event.action == "warning");
        let had_egress = former.is_some_and(|it| before.revision(it.revision).limits_egress);
        assert!(!had_egress || revision.limits_egress || is_up || is_warned, "`x-egress` has gone without a warning");
        let is_replicated =
            |name| state.volumes.get(name).is_some_and(|it: &orch_core::Volume| it.replication.is_some());
        assert!(revision.lease_ms.is_some() || !revision.volumes.values().any(is_replicated), "{name} has no lease");
    }
}

fn files() -> Vec<Arc<StackSpec>> {
    VERSIONS.iter().map(|text| Arc::new(stack("web", text))).collect()
}

#[test]
fn every_variant_of_a_command_is_drawn() {
    let drawn = Draw { dice: &mut Dice(0), fleet: &Fleet::new(1), files: &files() }.all();
    // The error lists the variants, each in backquotes, after the unknown one.
    let known = serde_json::from_str::<Command>("\"none\"").unwrap_err().to_string().matches('`').count() / 2 - 1;
    assert_eq!(drawn.len(), known);
}

#[test]
fn guards_hold_whichever_command_makes_a_change() {
    let (files, mut accepted) = (files(), BTreeSet::new());
    for seed in 0..24 {
        let (mut dice, mut fleet) = (Dice(seed), Fleet::new(3));
        fleet.broken.insert("broken".to_owned(), 1);
        fleet.ends.insert("job".to_owned(), 0);
        for _ in 0..80 {
            let mut all = Draw { dice: &mut dice, fleet: &fleet, files: &files }.all();
            // Mostly those that change a version.
            if dice.roll(3) > 0 {
                all.retain(|it| {
                    matches!(
                        it,
                        Command::ApplyStack(_)
                            | Command::PutService(_)
                            | Command::RollbackService { .. }
                            | Command::RollbackStack { .. }
                            | Command::Data(_)
                            | Command::CreateObject(_)
                    )
                });
            }
            let command = all.swap_remove(dice.roll(all.len()));
            let before = fleet.state.clone();
            let outcome = fleet.apply(command.clone());
            check_guards(&before, &fleet.state, &command, &outcome);
            accepted.extend(outcome.result.is_ok().then_some(match &command {
                Command::Data(DataCommand::Restore(_)) => "restore",
                Command::RollbackService { .. } => "rollback",
                _ => "other",
            }));
            if dice.roll(3) > 0 {
                let before = fleet.state.clone();
                fleet.settle();
                fleet.pass(6_000);
                check_guards(
                    &before,
                    &fleet.state,
                    &Command::Tick,
                    &Outcome { result: Ok(Default::default()), ..outcome },
                );
            }
        }
        fleet.replay();
    }
    assert_eq!(Vec::from_iter(accepted), ["other", "restore", "rollback"]);
}

fn up(fleet: &mut Fleet, name: &str, text: &str) -> usize {
    let operations = fleet.up(&Arc::new(stack(name, text))).expect("it is admitted").plan.len();
    fleet.settle();
    fleet.pass(6_000);
    operations
}

#[test]
fn rollback_brings_back_the_dependencies_of_the_former_version() {
    let mut fleet = Fleet::new(1);
    up(&mut fleet, "web", "services: {db: {image: db}, web: {image: 'web:1', depends_on: [db]}}");
    up(&mut fleet, "web", "services: {db: {image: db}, web: {image: 'web:2'}}");
    // Only a plan with a new specification drops the dependency of the removed task.
    up(&mut fleet, "web", "services: {db: {image: db}, web: {image: 'web:2'}}");
    assert!(fleet.state.stacks["web"].needs.is_empty());
    assert!(fleet.apply(Command::RollbackService { stack: "web".into(), service: "web".into() }).result.is_ok());
    assert_eq!(Vec::from_iter(&fleet.state.stacks["web"].needs["web"]), ["db"]);
}

#[test]
fn reader_of_a_replicated_volume_gets_a_lease_and_still_follows_its_configs() {
    let mut fleet = Fleet::new(3);
    up(&mut fleet, "shop", "services: {db: {image: db, volumes: ['data:/d']}}\nvolumes: {data: {x-replicate: 10s}}");
    let reader = |text: &str| {
        format!(
            "services: {{web: {{image: web, volumes: ['data:/d:ro'], configs: [c]}}}}
volumes: {{data: {{external: true, name: shop_data}}}}
configs: {{c: {{content: {text}}}}}"
        )
    };
    up(&mut fleet, "web", &reader("one"));
    assert!(fleet.state.revision(fleet.state.stacks["web"].services["web"].revision).lease_ms.is_some());
    assert_eq!(up(&mut fleet, "web", &reader("one")), 0);
    assert_eq!(up(&mut fleet, "web", &reader("two")), 1);
}

#[test]
fn service_that_inherits_a_replicated_volume_gets_a_lease_from_rule_28_on() {
    let text = "services:
  db: {image: db, volumes: ['data:/d']}
  backup: {image: side, volumes_from: [db]}
  archive: {image: side, volumes_from: [backup]}
  web: {image: web}
  logs: {image: side, volumes_from: [web]}
volumes: {data: {x-replicate: 10s}}";
    for (rules, expected) in [(27, &["db"][..]), (28, &["archive", "backup", "db"])] {
        let mut fleet = Fleet::with_rules(3, rules);
        up(&mut fleet, "shop", text);
        let services = fleet.state.stacks["shop"].services.iter();
        let leased = services.filter(|(_, service)| fleet.state.revision(service.revision).lease_ms.is_some());
        assert_eq!(Vec::from_iter(leased.map(|(name, _)| name)), expected);
        assert_eq!(up(&mut fleet, "shop", text), 0);
    }
}

#[test]
fn removal_of_a_service_warns_of_the_path_that_it_opens() {
    let mut fleet = Fleet::new(1);
    let text = "services:
  web: {image: web, x-ingress: {host: a.test, tls: none}}
  admin: {image: web, x-ingress: {host: a.test, path: /admin, tls: none, allow: [10.0.0.0/8]}}";
    up(&mut fleet, "web", text);
    let down = Down { stack: "web".into(), services: vec!["admin".into()], ..Down::default() };
    let warnings = fleet.apply(Command::RemoveStack(down)).result.expect("it exists").warnings;
    assert_eq!(warnings, ["a.test/admin loses its `allow`, and opens to all addresses: service web gets its requests"]);
}

#[test]
fn copy_cannot_write_to_a_folder_through_the_options_of_a_volume() {
    let text = "{services: {db: {image: db, volumes: ['d:/d']}}, volumes: {d: {driver_opts: {type: none, o: bind, device: /srv}}}}";
    let copy = orch_spec::model::CopyOf { original: "web".into(), name: "fix".into() };
    let spec = Arc::new(StackSpec { copy: Some(copy), ..stack("web-fix", text) });
    let refusal = Fleet::new(1).up(&spec).expect_err("the original may have that folder");
    assert!(refusal.to_string().contains("`driver_opts` of volume web-fix_d"), "{refusal}");
}

#[test]
fn scheduled_job_holds_its_volume_and_its_network() {
    let mut fleet = Fleet::new(1);
    up(&mut fleet, "shop", "services: {db: {image: db}}");
    let text =
        "services: {dump: {image: dump, volumes: ['d:/d'], deploy: {mode: replicated-job}, x-schedule: '@daily'}}
volumes: {d: {}}
networks: {default: {external: true, name: shop_default}}";
    up(&mut fleet, "web", text);
    let down = fleet.apply(Command::RemoveStack(Down { stack: "shop".into(), ..Down::default() }));
    assert_eq!(down.result.unwrap().warnings, ["network shop_default is kept: it is still used by job web_dump"]);
    fleet.settle();
    for command in
        [Command::RemoveVolume { name: "web_d".into() }, Command::RemoveNetwork { name: "shop_default".into() }]
    {
        let refusal = fleet.apply(command).result.expect_err("the next run needs it");
        assert!(refusal.to_string().contains("job web_dump"), "{refusal}");
    }
}
