//! Carries out the steps, collects what the product announces, and compares that with what has got worse.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;

use orch_core::security::ClientGrant;
use orch_core::stack_data::writable_binds;
use orch_core::{
    Action, Answer, ApplyStack, AutoUpdateCommand, AutoUpdateStep, Availability, ChangeObject, Command, Consequence,
    Down, Initiator, NewObject, Now, ObjectKind, PutService, Refusal, RestoreTarget, Scale, StartRun, TaggedImage,
    UpOptions, UpdateNode,
};
use orch_spec::id::NodeId;
use orch_spec::model::{ContentBytes, MountSource, ServiceSpec, VolumeSpec};
use orch_spec::request::{ActOptions, Change, DownOptions, Effect, Services};
use orch_spec::role::Role;

use super::cluster::Cluster;
use super::file::{Edit, File, SERVERS, TOOL, secret_content};
use super::memory::{Memory, Occasion};
use super::said::{Claim, Said};
use super::step::{COPY, Deed, Step, SwarmWrite, Up};
use super::worse::{Kind, Place, Worse};

const BOUND_CLIENT: &str = "alice";
/// Parts of the warnings that show that a stack or its release is not an ordinary one.
const NOT_ORDINARY: [&str; 4] =
    ["managers that survive the loss of one", "was rolled back", "has no restart policy", "empty anonymous volume"];
const DAY_MS: u64 = 86_400_000;

pub(super) struct Finding {
    /// From 1.
    pub(super) step: usize,
    pub(super) kind: Kind,
    pub(super) text: String,
}

#[derive(Default)]
pub(super) struct Record {
    /// The steps with their answers, for people.
    pub(super) text: String,
    pub(super) announced: Vec<Kind>,
    /// How many announcements were held against what has happened.
    pub(super) confirmed: usize,
    pub(super) findings: Vec<Finding>,
}

pub(super) struct Operator {
    cluster: Cluster,
    memory: Memory,
    files: BTreeMap<&'static str, File>,
    /// The IDs of the images whose tag has moved.
    moved_tags: BTreeMap<String, String>,
    /// The stacks that are down without their volumes.
    wiped: BTreeSet<&'static str>,
    /// The warnings and problems, each with its step.
    said: Vec<Said>,
    /// The consequences in the answers of the present step.
    announced: Vec<Consequence>,
    initiator: Option<Initiator>,
    occasion: Occasion,
    /// What the requests of the present step have shown.
    faults: Vec<Worse>,
    pub(super) record: Record,
}

/// The stack whose file a stack is deployed from.
fn project(stack: &'static str) -> &'static str {
    if stack == COPY { "shop" } else { stack }
}

impl Operator {
    pub(super) fn new(nodes: u8) -> Self {
        let mut cluster = Cluster::new(nodes);
        let stacks = ["shop".to_owned()].into();
        let grant = ClientGrant { role: Role::Deploy, expires_at: u64::MAX, created_at: 1, stacks };
        cluster.state.security.clients.insert(BOUND_CLIENT.to_owned(), grant);
        for name in ["word", "users"] {
            let content = Arc::new(ContentBytes(secret_content(0)));
            let secret =
                NewObject { kind: ObjectKind::Secret, name: name.to_owned(), content, labels: BTreeMap::new() };
            cluster.lead(Command::CreateObject(secret));
        }
        Self {
            cluster,
            memory: Memory::default(),
            files: [("shop", File::new("shop", 8100)), ("blog", File::new("blog", 8200))].into(),
            moved_tags: BTreeMap::new(),
            wiped: BTreeSet::new(),
            said: Vec::new(),
            announced: Vec::new(),
            initiator: None,
            occasion: Occasion::default(),
            faults: Vec::new(),
            record: Record { text: format!("{nodes} nodes\n"), ..Record::default() },
        }
    }

    pub(super) fn play(&mut self, step: &Step) {
        self.cluster.journal.step += 1;
        self.cluster.journal.starts.clear();
        let client = Initiator::Client(BOUND_CLIENT.to_owned());
        self.initiator = Some(if step.is_bound { client } else { Initiator::User("root@host1".to_owned()) });
        self.occasion = Occasion { stack: step.stack, ..Occasion::default() };
        let sender = if step.is_bound { " by the bound client" } else { "" };
        let _ = writeln!(self.record.text, "{} {}{sender}: {:?}", self.step(), step.stack, step.deed);
        self.carry_out(step.stack, &step.deed);
        self.cluster.settle();
        for stack in self.cluster.state.stacks.keys().cloned().collect::<Vec<_>>() {
            self.cluster.survey_folders(&stack, [], false);
        }
        self.cluster.settle();
        self.read_problems();
        self.judge();
        self.cluster.replicate_and_write();
        self.memory.remember(&self.cluster);
    }

    fn step(&self) -> usize {
        self.cluster.journal.step
    }

    fn print(&mut self, label: &str, text: &str) {
        let _ = writeln!(self.record.text, "    {label}: {text:.400}");
    }

    /// A person reads the problems and confirms them, so that none excuses a later change.
    fn read_problems(&mut self) {
        let step = self.step();
        let mut stacks = BTreeSet::new();
        for problem in self.cluster.state.problems(Now { log: self.cluster.state.time, wall: self.cluster.clock }) {
            if self.said.iter().all(|said| said.step != step - 1 || said.sentence != problem.message) {
                self.print("problem", &problem.message);
            }

            let unconfirmed = self.cluster.state.unconfirmed.get(&problem.stack).into_iter().flatten();
            let mut consequences: Vec<_> = unconfirmed.map(|it| Some(it.consequence.clone())).collect();
            consequences.retain(|it| it.as_ref().is_some_and(|it| problem.message.contains(&it.to_string())));
            if consequences.is_empty() {
                consequences.push(None);
            }
            for consequence in consequences {
                self.said.push(Said { step, sentence: problem.message.clone(), consequence });
            }
            stacks.insert(problem.stack);
        }
        for stack in stacks {
            self.cluster.lead(Command::Confirm { stack, objects: Vec::new() });
        }
    }

    fn judge(&mut self) {
        let mut found = std::mem::take(&mut self.faults);
        found.extend(self.memory.compare(&self.cluster, &self.occasion));
        found.extend(self.false_alarms(&found));
        for worse in found {
            if self.said.iter().any(|said| said.step > worse.since && said.announces(&worse)) {
                self.record.announced.push(worse.kind);
                continue;
            }
            self.print(&format!("FOUND {:?}", worse.kind), &worse.text);
            self.record.findings.push(Finding { step: self.step(), kind: worse.kind, text: worse.text });
        }
    }

    /// The other direction: what this step has announced as certain, and what has not happened.
    fn false_alarms(&mut self, found: &[Worse]) -> Vec<Worse> {
        let stack = self.occasion.stack;
        let present = self.cluster.state.releases.get(stack).and_then(|releases| releases.kept.last());
        // A release that has failed may be taken back within its step.
        let is_way_back = self.occasion.ports_before_way_back.is_some();
        let has_gone_back = present.is_none_or(|it| !it.is_ready() || it.returns_to.is_some() && !is_way_back);
        let announced = std::mem::take(&mut self.announced);

        let mut alarms = Vec::new();
        for consequence in announced.iter().filter(|_| !has_gone_back) {
            let Some(claim) = Claim::of(consequence).filter(|claim| claim.is_certain) else { continue };
            let service = (stack.to_owned(), claim.service.clone());
            if !self.memory.has_seen_change_of(&self.cluster, &service) {
                continue;
            }

            self.record.confirmed += 1;
            let has_happened = match claim.places.as_deref() {
                Some([Place::Path(path)]) => self.memory.has_lost_data_at(&self.cluster, &service, path),
                _ => found.iter().any(|worse| claim.covers(worse)),
            };
            if !has_happened {
                alarms.push(Worse::fault(Kind::FalseAlarm, consequence.to_string()));
            }
        }
        alarms
    }

    fn carry_out(&mut self, stack: &'static str, deed: &Deed) {
        match *deed {
            Deed::Up(ref up) => {
                self.up(stack, up);
            }
            Deed::Release(edit) => self.release(stack, edit),
            Deed::Down { volumes } => self.down(stack, volumes),
            Deed::DownAndUp => self.down_and_up(stack),
            Deed::Act(action, service) => self.act(stack, action, service),
            Deed::Scale(service, replicas) => {
                let services = [(service.to_owned(), replicas)].into();
                if self.send(Command::Scale(Scale { stack: stack.to_owned(), services, ..Scale::default() })).is_some()
                {
                    self.allow_start(stack, Some(service));
                }
            }
            Deed::Rollback(release) => {
                let planned = self.cluster.state.plan_rollback(self.initiator.as_ref(), stack, release);
                self.go_back(stack, None, Some(planned), Command::RollbackStack { stack: stack.to_owned(), release });
            }
            Deed::ServiceRollback(service) => {
                let command = Command::RollbackService { stack: stack.to_owned(), service: service.to_owned() };
                self.go_back(stack, Some(service), None, command);
            }
            Deed::UpdateSecret(name) => {
                let content = Arc::new(ContentBytes(secret_content(self.step())));
                self.send(Command::ChangeObject(ChangeObject { kind: ObjectKind::Secret, name: name.into(), content }));
            }
            Deed::AutomaticUpdates => self.update_automatically(),
            Deed::Swarm(service, write) => self.write_as_swarm(stack, service, write),
            Deed::Snapshot(name) => {
                let result = self.cluster.take_snapshot(stack, name);
                self.read(result);
            }
            Deed::Restore { name, data_only } => self.restore(stack, name, data_only),
            Deed::Midnight => self.start_scheduled_jobs(),
            Deed::Drain(number) => self.take_node_out(number, false),
            Deed::Lose(number) => self.take_node_out(number, true),
            Deed::Repair => self.repair(),
        }
    }

    /// A person reads an answer.
    fn read(&mut self, result: Result<Answer, Refusal>) -> Option<Answer> {
        let answer = result.inspect_err(|refusal| self.print("refused", &refusal.to_string())).ok()?;
        self.read_warnings(&Vec::from_iter(answer.warnings.iter().map(ToString::to_string)), &answer.plan.consequences);
        self.announced.extend_from_slice(&answer.plan.consequences);
        Some(answer)
    }

    fn read_warnings(&mut self, warnings: &[String], consequences: &[Consequence]) {
        for warning in warnings {
            self.print("warning", warning);
            let consequence = consequences.iter().find(|it| it.to_string() == *warning).cloned();
            self.said.push(Said { step: self.step(), sentence: warning.clone(), consequence });
        }
    }

    fn send(&mut self, command: Command) -> Option<Answer> {
        let result = self.cluster.apply(self.initiator.as_ref(), command);
        self.read(result)
    }

    /// Sends a command, and compares its answer with that of its dry run.
    fn send_planned(&mut self, planned: Result<Answer, Refusal>, command: Command) -> Option<Answer> {
        let answer = self.send(command);
        let warnings = |answer: &Answer| BTreeSet::from_iter(answer.warnings.iter().cloned());
        let of_dry_run = planned.as_ref().ok().map(warnings);
        if of_dry_run != answer.as_ref().map(warnings) {
            self.faults.push(Worse::fault(Kind::WrongDryRun, format!("the dry run has said {of_dry_run:?}")));
        }
        answer
    }

    /// A request covers all services, or this one with those that it is linked to.
    fn allow_start(&mut self, stack: &str, named: Option<&str>) {
        let mut covered: BTreeSet<&str> = named.into_iter().collect();
        let services = self.cluster.state.stacks.get(stack).into_iter().flat_map(|it| &it.services);
        for _ in SERVERS {
            for (name, service) in services.clone() {
                let needed = &self.cluster.state.revision(service.revision).spec.depends_on;
                if covered.contains(name.as_str()) || needed.keys().any(|it| covered.contains(it.as_str())) {
                    covered.insert(name);
                    covered.extend(needed.keys().map(String::as_str));
                }
            }
        }
        self.memory.allow_start(stack, |service| named.is_none() || covered.contains(service));
    }

    fn image_id(&self, image: &str) -> String {
        self.moved_tags.get(image).cloned().unwrap_or_else(|| format!("sha256:{}", image.replace(':', "-")))
    }

    fn request(&self, stack: &str, file: &File, up: &Up) -> Result<ApplyStack, String> {
        let spec = file.load((stack == COPY).then_some("fix"), up.only, up.with_tools)?;
        let images = spec.services.values().map(|it| (it.image.clone(), self.image_id(&it.image))).collect();
        let services = up.only.map(str::to_owned).into_iter().collect();
        let options = UpOptions { services, remove_orphans: true, rollback: up.rolls_back, ..UpOptions::default() };
        Ok(ApplyStack { spec: Arc::new(spec), files: vec![file.path()], options, images })
    }

    /// The leader judges that before the state machine gets the request.
    fn shares_folder_with_copy(&self, request: &ApplyStack) -> bool {
        let reserved = self.cluster.state.reserved_binds(&request.spec);
        let mut folders = request.spec.services.values().flat_map(writable_binds);
        folders.any(|path| reserved.iter().any(|(other, _)| other == path))
    }

    fn plan_unchanged(&self, stack: &'static str) -> Option<Answer> {
        let request = self.request(stack, &self.files[project(stack)], &Up::default()).ok()?;
        self.cluster
            .state
            .plan_up(self.initiator.as_ref(), &request)
            .ok()
            .filter(|_| !self.shares_folder_with_copy(&request))
    }

    /// The user takes back each edit that the loader refuses, and all of them if the `up` is refused.
    fn up(&mut self, stack: &'static str, up: &Up) -> Option<Answer> {
        let mut file = self.files[project(stack)].clone();
        let mut request = None;
        for edit in &up.edits {
            let mut edited = file.clone();
            edited.edit(*edit, self.step());
            match self.request(stack, &edited, up) {
                Ok(loaded) => (file, request) = (edited, Some(loaded)),
                Err(_) => self.print("not loaded", &format!("{edit:?}")),
            }
        }
        let request = request.or_else(|| self.request(stack, &file, up).ok())?;
        if self.shares_folder_with_copy(&request) {
            self.print("left out", "a copy and its original would share a folder");
            return None;
        }
        let planned = self.cluster.state.plan_up(self.initiator.as_ref(), &request);
        if planned.is_ok() {
            let warnings = self.cluster.survey_folders(stack, request.spec.services.values(), true);
            self.read_warnings(&warnings, &[]);
        }
        let answer = self.send_planned(planned, Command::ApplyStack(request))?;
        if self.wiped.remove(stack) {
            self.memory.forget_settings(stack);
        }
        for service in SERVERS.into_iter().filter(|it| !file.has_service(it)) {
            self.memory.forget_service(&(stack.to_owned(), service.to_owned()));
        }
        // `--rollback` returns the whole stack to its last ready release.
        self.allow_start(stack, if up.rolls_back { None } else { up.only });
        self.files.insert(project(stack), file);
        Some(answer)
    }

    fn are_all_nodes_active(&self) -> bool {
        self.cluster.hosts.values().all(|host| !host.is_off)
            && self.cluster.state.nodes.values().all(|node| node.availability == Availability::Active)
    }

    fn release(&mut self, stack: &'static str, edit: Edit) {
        let unchanged = self.plan_unchanged(stack).filter(|it| it.plan.is_empty() && self.are_all_nodes_active());
        let answer = self.up(stack, &Up { edits: vec![edit], ..Up::default() });
        if unchanged.is_none() {
            return;
        }
        let warnings = answer.into_iter().flat_map(|it| it.warnings);
        for warning in warnings.filter(|warning| !NOT_ORDINARY.iter().any(|it| warning.contains(it))) {
            self.faults.push(Worse::fault(Kind::Noise, warning.to_string()));
        }
    }

    fn change(&mut self, stack: &str, service: Option<&str>, effect: Effect) -> Option<Answer> {
        let services = service.map_or(Services::All, |name| Services::Named([name.to_owned()].into()));
        let change = Box::new(Change::new(services.into(), effect));
        let planned = self.cluster.state.plan_change(self.initiator.as_ref(), stack, &change);
        self.send_planned(planned, Command::Change { stack: stack.to_owned(), change })
    }

    fn down(&mut self, stack: &'static str, volumes: bool) {
        let answer = self.change(stack, None, Effect::Down(DownOptions { volumes, ..DownOptions::default() }));
        if let Some(answer) = answer.filter(|_| volumes) {
            self.memory.forget_volumes(stack, &answer.targets.unwrap_or_default().volumes);
            self.wiped.insert(stack);
        }
    }

    fn down_and_up(&mut self, stack: &'static str) {
        self.occasion.is_move = true;
        let was_possible = self.plan_unchanged(stack).is_some() && self.are_all_nodes_active();
        self.down(stack, false);
        self.cluster.settle();
        self.memory.remember_deployed(&self.cluster.state, self.cluster.journal.step);
        if self.up(stack, &Up::default()).is_none() && was_possible {
            self.faults.push(Worse::fault(Kind::LockedOut, format!("stack {stack} stays down")));
        }
    }

    fn act(&mut self, stack: &str, action: Action, service: Option<&str>) {
        if self.change(stack, service, Effect::Act(action, ActOptions::default())).is_none() || action == Action::Stop {
            return;
        }
        match service {
            Some(_) => self.allow_start(stack, service),
            None => self.memory.allow_start(stack, |service| service != TOOL),
        }
    }

    fn wanted_ports(&self, stack: &str) -> BTreeSet<u16> {
        let state = &self.cluster.state;
        let services = state.stacks.get(stack).into_iter().flat_map(|it| it.services.values());
        let ports = services.flat_map(|service| &state.revision(service.revision).spec.ports);
        ports.filter_map(|port| port.published).map(|range| range.start).collect()
    }

    fn go_back(
        &mut self,
        stack: &str,
        service: Option<&str>,
        planned: Option<Result<Answer, Refusal>>,
        command: Command,
    ) {
        self.occasion.ports_before_way_back = Some(self.wanted_ports(stack));
        let answer = match planned {
            Some(planned) => self.send_planned(planned, command),
            None => self.send(command),
        };
        if answer.is_some() {
            self.wiped.remove(stack);
            self.allow_start(stack, service);
        }
    }

    fn restore(&mut self, stack: &'static str, name: &str, data_only: bool) {
        let Ok(source) = self.cluster.state.snapshot_named(project(stack), name).cloned() else { return };
        let (equal_images, folders, spared) = Default::default();
        let mut target =
            RestoreTarget::Stack { name: stack.to_owned(), data_only, equal_images, folders, spared, reset: None };
        self.cluster.state.narrow_restore(&source, &mut target, true);
        if target.takes_specification(&source) {
            self.cluster.survey_folders(stack, source.content.spec.services.values(), false);
        }
        let planned = self.cluster.state.plan_restore(self.initiator.as_ref(), &source, &target).map(|it| it.answer);
        match self.cluster.prepare_restore(&source, target) {
            Ok(command) => self.go_back(stack, None, Some(planned), command),
            Err(refusal) => self.print("refused", &refusal.to_string()),
        }
    }

    fn update_automatically(&mut self) {
        let state = &self.cluster.state;
        let mut updates = Vec::new();
        for stack in state.stacks.values() {
            for (name, service) in stack.services.iter().filter(|(name, it)| state.takes_auto_updates(stack, name, it))
            {
                let image = state.revision(service.revision).spec.image.clone();
                let id = format!("sha256:{}-moved-{}", image.replace(':', "-"), self.step());
                let step = AutoUpdateStep::Found(TaggedImage { digest: id.clone(), id: id.clone() });
                let version = service.version();
                updates.push(AutoUpdateCommand { stack: stack.name.clone(), service: name.clone(), version, step });
                self.moved_tags.insert(image, id);
            }
        }
        for update in updates {
            self.cluster.lead(Command::AutoUpdate(update));
        }
    }

    fn start_scheduled_jobs(&mut self) {
        self.cluster.clock = (self.cluster.clock / DAY_MS + 1) * DAY_MS;
        let state = &self.cluster.state;
        let scheduled_at = Some(self.cluster.clock);
        let mut runs = Vec::new();
        for stack in state.stacks.values().filter(|stack| stack.removing.is_none() && stack.data.held_as().is_none()) {
            for (name, service) in stack.services.iter().filter(|(name, it)| !it.orphan && it.job(name).is_none()) {
                if state.revision(service.revision).spec.is_scheduled() {
                    runs.push(StartRun { stack: stack.name.clone(), job: name.clone(), scheduled_at });
                }
            }
        }
        for run in runs {
            self.memory.allow_start(&run.stack, |service| service == run.job);
            self.cluster.lead(Command::StartRun(run));
        }
    }

    /// Docker's client shows no warning of a creation or a removal.
    fn send_unread(&mut self, command: Command) {
        if let Err(refusal) = self.cluster.apply(self.initiator.as_ref(), command) {
            self.print("refused", &refusal.to_string());
        }
    }

    fn write_as_swarm(&mut self, stack: &str, service: &str, write: SwarmWrite) {
        let state = &self.cluster.state;
        let Some(version) = state.service_version(stack, service).filter(|_| state.is_cluster()) else { return };
        let mut spec = state.definition(stack, &version.settings);
        let index = Some(version.index);
        let mut request =
            PutService { stack: stack.into(), service: service.into(), version: index, ..PutService::default() };
        match write {
            SwarmWrite::NewImage => spec.image = format!("{stack}-{service}:{}", self.step()),
            SwarmWrite::AddCapability => spec.cap_add.push("SYS_PTRACE".to_owned()),
            SwarmWrite::DropMounts => spec.volumes.clear(),
            SwarmWrite::Rollback => {
                let Some(previous) = &version.previous else { return };
                spec = state.definition(stack, previous);
                request.is_rollback = true;
                self.occasion.ports_before_way_back = Some(self.wanted_ports(stack));
            }
            SwarmWrite::Remove | SwarmWrite::Recreate => {
                let services = vec![service.to_owned()];
                self.send_unread(Command::RemoveStack(Down { stack: stack.to_owned(), services, ..Down::default() }));
                if write == SwarmWrite::Remove {
                    return;
                }
                self.cluster.settle();
                // A new service gets new anonymous volumes, as in Swarm.
                self.memory.forget_anonymous_volumes(stack, service);
                spec.extensions.clear();
                spec.labels.remove(orch_spec::egress::LABEL);
                request.version = None;
            }
        }
        if !request.is_rollback {
            request.image_id = self.image_id(&spec.image);
        }
        request.volumes = named_volumes(stack, &spec);
        self.cluster.survey_folders(stack, [&spec], true);
        request.spec = Arc::new(spec);
        if request.version.is_some() {
            self.send(Command::PutService(request));
        } else {
            self.send_unread(Command::PutService(request));
        }
        self.allow_start(stack, Some(service));
    }

    fn set_availability(&mut self, node: NodeId, availability: Availability) {
        self.send(Command::UpdateNode(UpdateNode { node, availability: Some(availability), ..UpdateNode::default() }));
    }

    /// Loses or drains a node, unless another one is out already.
    fn take_node_out(&mut self, number: usize, is_lost: bool) {
        if !self.cluster.state.is_cluster() || !self.are_all_nodes_active() {
            return;
        }
        self.occasion.is_move = true;
        let node = NodeId(format!("n{}", number + 1));
        if is_lost {
            self.cluster.lose(&node);
        } else {
            self.set_availability(node, Availability::Drain);
        }
    }

    fn repair(&mut self) {
        self.occasion.is_move = true;
        for node in self.cluster.hosts.keys().cloned().collect::<Vec<_>>() {
            if self.cluster.hosts[&node].is_off {
                self.cluster.bring_back(&node);
            }
            if self.cluster.state.nodes[&node].availability != Availability::Active {
                self.set_availability(node, Availability::Active);
            }
        }
    }
}

fn named_volumes(stack: &str, spec: &ServiceSpec) -> BTreeMap<String, VolumeSpec> {
    let mut volumes = BTreeMap::new();
    for mount in &spec.volumes {
        if let MountSource::Volume { name: Some(name), .. } = &mount.source {
            let external = !name.starts_with(&format!("{stack}_"));
            volumes.insert(name.clone(), VolumeSpec { name: name.clone(), external, ..VolumeSpec::default() });
        }
    }
    volumes
}
