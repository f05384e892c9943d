//! Scripts in `testdata/`: blocks of a command line, input lines, `----`, and the expected output up to a blank line.
//!
//! `UPDATE_EXPECT=1` rewrites the expected output, to be reviewed before it is committed.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;

use orch_assignment::{NodeReport, TaskNetwork};
use orch_core::rules::NEWEST;
use orch_core::security::{Candidate, ClientGrant, SecretBytes};
use orch_core::{
    Act, Action, Answer, AttachTask, ChangeObject, Command, DetachTask, Down, NetworkDefinition, NewNetwork, NewObject,
    NewVolume, ObjectKind, ReserveAddress, RunOneOff, Scale, SetTaskDesired, StartRun, UpOptions,
};
use orch_core::{Hint, Initiator, MemberChange, Refusal, SecurityCommand};
use orch_spec::id::NetworkName;
use orch_spec::model::{ContentBytes, StackSpec};
use orch_spec::role::Role;
use orch_spec::task::{DesiredTask, Health, TaskState, TaskStatus};

use crate::authority;
use crate::world::{World, stack, stack_with};

struct Script {
    world: World,
    files: BTreeMap<String, Arc<StackSpec>>,
    environment: BTreeMap<String, String>,
    last: Option<(String, UpOptions)>,
    /// The assigned state of each task, and what it waited for, after the last command.
    seen: BTreeMap<String, String>,
}

fn check(path: &Path) {
    let text = std::fs::read_to_string(path).expect("the script is there");
    let routes = &["192.168.1.0/24"];
    let world = match text.lines().next().unwrap_or_default() {
        "# With the rules of the first release" => World::of_the_first_release().and_node(routes),
        first if first.starts_with("# Without a node") => World::new(),
        _ => World::with_node(routes),
    };
    let mut script =
        Script { world, files: BTreeMap::new(), environment: BTreeMap::new(), last: None, seen: BTreeMap::new() };
    let mut made = String::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        if line.trim().is_empty() || line.starts_with('#') {
            let _ = writeln!(made, "{line}");
            continue;
        }
        let mut input = Vec::new();
        while let Some(next) = lines.next_if(|next| *next != "----") {
            input.push(next);
        }
        lines.next();
        while lines.next_if(|next| !next.trim().is_empty()).is_some() {}
        let output = script.command(line, &input.join("\n"));
        let _ = writeln!(made, "{line}");
        for line in &input {
            let _ = writeln!(made, "{line}");
        }
        let _ = write!(made, "----\n{output}");
        script.check_cache();
    }
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(path, &made).expect("the script can be written");
    } else {
        let differs = text.lines().zip(made.lines()).position(|(old, new)| old != new);
        assert!(
            text == made,
            "{} differs at line {}; UPDATE_EXPECT=1 rewrites it. Output:\n{made}",
            path.display(),
            differs.map_or(0, |line| line + 1)
        );
    }
}

impl Script {
    fn command(&mut self, line: &str, input: &str) -> String {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (verb, rest) = words.split_first().expect("a command has a verb");
        let mut out = String::new();
        match *verb {
            "file" => {
                let name = rest[0];
                let project = rest.get(1).copied().unwrap_or("web");
                self.files.insert(name.to_owned(), Arc::new(stack_with(project, input, &self.environment)));
            }
            "env" => {
                self.environment.insert(rest[0].to_owned(), rest[1].to_owned());
            }
            "image" => {
                self.world.images.insert(rest[0].to_owned(), rest[1].to_owned());
            }
            "up" => {
                let (file, options) = self.options(rest);
                let spec = Arc::clone(&self.files[&file]);
                let result = self.world.up(&spec, options.clone());
                self.last = Some((file, options));
                self.answer(&mut out, result);
            }
            "plan" => {
                let (file, options) = self.options(rest);
                let result = self.world.plan(&self.files[&file].clone(), options);
                self.answer(&mut out, result);
            }
            "again" => {
                let (file, mut options) = self.last.clone().expect("an earlier up");
                (options.force_recreate, options.always_recreate_deps) = (false, false);
                let result = self.world.plan(&self.files[&file].clone(), options);
                match result {
                    Ok(answer) if answer.plan.is_empty() => out.push_str("planning again is empty\n"),
                    other => self.answer(&mut out, other),
                }
            }
            "down" => {
                let down = Down {
                    stack: rest[0].to_owned(),
                    volumes: rest.contains(&"--volumes"),
                    remove_orphans: rest.contains(&"--remove-orphans"),
                    services: rest[1..]
                        .iter()
                        .filter(|word| !word.starts_with('-'))
                        .map(|word| (*word).to_owned())
                        .collect(),
                    timeout: None,
                };
                let result = self.world.apply(Command::RemoveStack(down)).result;
                self.answer(&mut out, result);
            }
            "scale" => {
                let services = rest[1..]
                    .iter()
                    .filter_map(|word| word.split_once('='))
                    .map(|(name, count)| (name.to_owned(), count.parse().expect("a number of replicas")));
                let scale =
                    Scale { stack: rest[0].to_owned(), services: services.collect(), no_deps: false, timeout: None };
                let result = self.world.apply(Command::Scale(scale)).result;
                self.answer(&mut out, result);
            }
            "run" => self.run(&mut out, rest),
            "desired" => {
                let task = self.world.task(rest[0]).expect("the task is there").id.clone();
                let desired = desired(rest[1]);
                let command = SetTaskDesired { task, desired, timeout: None, signal: None, remove_volumes: false };
                let result = self.world.apply(Command::SetTaskDesired(command)).result;
                self.answer(&mut out, result);
            }
            // `run-job web backup` or, with the scheduled second, `run-job web backup 2000`.
            "run-job" => {
                let scheduled_at = rest.get(2).map(|second| second.parse::<u64>().expect("a time in seconds") * 1000);
                let run = StartRun { stack: rest[0].to_owned(), job: rest[1].to_owned(), scheduled_at };
                let result = self.world.apply(Command::StartRun(run)).result;
                self.answer(&mut out, result);
            }
            "runs" => self.runs(&mut out),
            "pass" => self.world.pass(rest[0].parse().expect("a number of seconds")),
            "upgrade" => self.world.upgrade(),
            "client" => self.client(rest),
            "as" => {
                self.world.initiator = rest.first().map(|name| Initiator::Client((*name).to_owned()));
            }
            "node" => {
                let node = self.world.node.clone();
                let facts =
                    orch_assignment::NodeFacts { id: node, hostname: "host-1".to_owned(), ..Default::default() };
                self.world.report(NodeReport::Facts(facts));
            }
            "status" => self.status(rest),
            "agent" => {
                for word in rest {
                    match word.split_once('=') {
                        Some(("sick", service)) => self.world.sick.push(service.to_owned()),
                        Some((service, code)) => {
                            self.world.ends.insert(service.to_owned(), code.parse().expect("an exit code"));
                        }
                        None => panic!("unknown word {word}"),
                    }
                }
                self.world.agent();
            }
            "step" => {
                self.world.agent_step();
            }
            verb @ ("secret" | "secret-update" | "secret-rm") => {
                let (kind, name) = (ObjectKind::Secret, rest[0].to_owned());
                let content = || Arc::new(ContentBytes(rest[1].as_bytes().to_vec()));
                let command = match verb {
                    "secret" => {
                        let (content, labels) = (content(), Default::default());
                        Command::CreateObject(NewObject { kind, name, content, labels })
                    }
                    "secret-update" => Command::ChangeObject(ChangeObject { kind, name, content: content() }),
                    _ => Command::RemoveObject { kind, name },
                };
                let result = self.world.apply(command).result;
                self.answer(&mut out, result);
            }
            "network" => {
                let definition = NetworkDefinition::default();
                let command = NewNetwork { name: rest[0].into(), definition };
                let result = self.world.apply(Command::CreateNetwork(command)).result;
                self.answer(&mut out, result);
            }
            "network-rm" => {
                let result = self.world.apply(Command::RemoveNetwork { name: rest[0].into() }).result;
                self.answer(&mut out, result);
            }
            "volume" => {
                let result = self
                    .world
                    .apply(Command::CreateVolume(NewVolume { name: rest[0].into(), ..NewVolume::default() }))
                    .result;
                self.answer(&mut out, result);
            }
            "reserve" => {
                let request = ReserveAddress {
                    network: rest[0].into(),
                    holder: rest[1].to_owned(),
                    name: rest[1].to_owned(),
                    ipv4: rest.get(2).map(|address| address.parse().expect("an address")),
                    ..ReserveAddress::default()
                };
                match self.world.apply(Command::ReserveAddress(request)).result {
                    Ok(answer) => drop(writeln!(out, "{:?}", answer.addresses)),
                    Err(refusal) => refused(&mut out, &refusal),
                }
            }
            "connect" | "disconnect" => {
                let task = self.world.task(rest[1]).expect("the task is there").id.clone();
                let network: NetworkName = rest[0].into();
                let command = if *verb == "connect" {
                    let ipv4 = rest.iter().find_map(|word| word.parse().ok());
                    let aliases = rest[2..].iter().filter(|word| word.parse::<std::net::Ipv4Addr>().is_err());
                    let aliases = aliases.map(|alias| (*alias).to_owned()).collect();
                    Command::AttachTask(AttachTask { task, network, aliases, ipv4, ipv6: None })
                } else {
                    Command::DetachTask(DetachTask { task, network })
                };
                let result = self.world.apply(command).result;
                self.answer(&mut out, result);
            }
            "release" => {
                let command = Command::ReleaseAddress { network: rest[0].into(), holder: rest[1].to_owned() };
                let result = self.world.apply(command).result;
                self.answer(&mut out, result);
            }
            "volume-failed" => {
                let failed = (rest[0].to_owned(), Some("it is busy".to_owned()));
                self.world.report(NodeReport::VolumesRemoved(vec![failed]));
            }
            "security" => out = authority::run(&mut self.world, rest),
            "tasks" => self.tasks(&mut out),
            "objects" => self.objects(&mut out),
            "names" => self.names(&mut out),
            "files" => {
                for task in self.world.assignment().tasks {
                    for file in &task.files {
                        let _ = writeln!(
                            out,
                            "{} {} {:o} {}",
                            task.container_name,
                            file.target,
                            file.mode,
                            &file.digest[..12]
                        );
                    }
                }
            }
            "pre_start" => {
                for task in self.world.assignment().tasks.iter().filter(|task| task.desired == DesiredTask::Running) {
                    let _ = writeln!(out, "{} runs {:?}", task.container_name, task.pre_start);
                }
            }
            "events" => {
                for event in self.world.state.events.since(0) {
                    let _ = writeln!(out, "{} {} {}", event.kind, event.action, event.name);
                }
            }
            action => {
                let act = self.act(action, rest);
                let result = self.world.apply(Command::Act(act)).result;
                self.answer(&mut out, result);
            }
        }
        if !matches!(
            *verb,
            "tasks" | "runs" | "objects" | "names" | "events" | "plan" | "again" | "file" | "files" | "image" | "env"
        ) {
            self.deltas(&mut out);
        }
        out
    }

    fn runs(&self, out: &mut String) {
        let services = self.world.state.stacks.values().flat_map(|stack| &stack.services);
        for (name, service) in services {
            let Some(run) = &service.run else { continue };
            let scheduled = run.scheduled_at.map_or("by a user".to_owned(), |time| format!("for {}", time / 1000));
            let result = match (run.finished_at, run.exit_code) {
                (None, _) => "in progress".to_owned(),
                (Some(_), code) => format!("finished {code:?} {}", run.error),
            };
            let _ = writeln!(out, "{name}: run {} of {} {scheduled}, {}", run.number, run.job, result.trim_end());
        }
    }

    /// `client NAME [STACK…]`: grants a certificate for these stacks, or for all.
    fn client(&mut self, words: &[&str]) {
        if !self.world.state.security.is_open() {
            let first = Candidate { node: self.world.node.clone(), key: String::new(), address: String::new() };
            let (authority, key) = (vec![1], SecretBytes(vec![1]));
            let open = SecurityCommand::Open { authority, key, certificate_life: 0, first };
            assert!(self.world.apply(Command::Security(open)).result.is_ok(), "a new cluster can be opened");
        }
        let stacks = words[1..].iter().map(|stack| (*stack).to_owned()).collect();
        let client = ClientGrant { role: Role::Deploy, expires_at: u64::MAX, created_at: 0, stacks };
        let grant = SecurityCommand::Grant { name: words[0].to_owned(), client };
        assert!(self.world.apply(Command::Security(grant)).result.is_ok(), "a client can be created");
    }

    fn options(&self, words: &[&str]) -> (String, UpOptions) {
        let mut options = UpOptions::default();
        for word in &words[1..] {
            match *word {
                "--force-recreate" => options.force_recreate = true,
                "--no-recreate" => options.no_recreate = true,
                "--always-recreate-deps" => options.always_recreate_deps = true,
                "--no-deps" => options.no_deps = true,
                "--no-start" => options.no_start = true,
                "--remove-orphans" => options.remove_orphans = true,
                other => match other.split_once('=') {
                    Some((service, count)) => {
                        options.scale.insert(service.to_owned(), count.parse().expect("a number of replicas"));
                    }
                    None => options.services.push(other.to_owned()),
                },
            }
        }
        (words[0].to_owned(), options)
    }

    fn act(&self, action: &str, words: &[&str]) -> Act {
        let action = match action {
            "start" => Action::Start,
            "stop" => Action::Stop,
            "restart" => Action::Restart,
            "pause" => Action::Pause,
            "unpause" => Action::Unpause,
            "kill" => Action::Kill,
            "rm" => Action::Remove,
            other => panic!("unknown command {other}"),
        };
        Act {
            stack: words[0].to_owned(),
            services: words[1..].iter().filter(|word| !word.starts_with('-')).map(|word| (*word).to_owned()).collect(),
            tasks: Vec::new(),
            action,
            timeout: None,
            signal: None,
            no_deps: words.contains(&"--no-deps"),
            remove_volumes: false,
            stop: words.contains(&"--stop"),
            implicit: false,
            for_snapshot: None,
        }
    }

    fn run(&mut self, out: &mut String, words: &[&str]) {
        let spec = Arc::clone(&self.files[words[0]]);
        let mut one_off = spec.services[words[1]].clone();
        one_off.ports.clear();
        let images = self.world.request(&spec, UpOptions::default()).images;
        let command = RunOneOff {
            ignore_orphans: false,
            stack: spec.name.clone(),
            spec: Some(spec),
            files: Vec::new(),
            service: words[1].to_owned(),
            one_off: Arc::new(one_off),
            container_name: Some(words[2].to_owned()),
            start: !words.contains(&"--create"),
            no_deps: words.contains(&"--no-deps"),
            use_aliases: false,
            remove_orphans: false,
            remove_ended: words.contains(&"--rm"),
            unread_secrets: Default::default(),
            images,
        };
        let result = self.world.apply(Command::RunOneOff(command)).result;
        self.answer(out, result);
    }

    /// `status NAME STATE [exit=N] [health=WORD]`.
    fn status(&mut self, words: &[&str]) {
        let task = self.world.task(words[0]).expect("the task is there");
        let mut status = TaskStatus { task: task.id.clone(), ..task.status.clone() };
        status.state = state(words[1]);
        status.restart_generation = task.assigned_generation();
        if status.state == TaskState::Running && status.started_at.is_none() {
            status.started_at = Some(1);
        }
        for word in &words[2..] {
            match word.split_once('=') {
                Some(("exit", code)) => status.exit_code = Some(code.parse().expect("an exit code")),
                Some(("health", "healthy")) => status.health = Health::Healthy,
                Some(("health", "unhealthy")) => status.health = Health::Unhealthy,
                Some(("health", "starting")) => status.health = Health::Starting,
                Some(("error", error)) => status.error = error.replace('_', " "),
                _ => panic!("unknown word {word}"),
            }
        }
        self.world.report(NodeReport::Tasks(vec![status]));
    }

    fn answer(&self, out: &mut String, result: Result<Answer, Refusal>) {
        match result {
            Ok(answer) => {
                let _ = write!(out, "{}", answer.plan);
                for warning in answer.warnings {
                    let _ = writeln!(out, "warning: {warning}");
                }
            }
            Err(refusal) => refused(out, &refusal),
        }
    }

    /// The changes of assigned states and waiting tasks since the last command.
    fn deltas(&mut self, out: &mut String) {
        let mut now = BTreeMap::new();
        let mut tasks: Vec<_> = self.world.state.tasks.values().collect();
        tasks.sort_by_key(|task| task.sequence);
        for task in tasks {
            let assigned = task.assigned().map_or("-".to_owned(), |assigned| format!("{assigned:?}").to_lowercase());
            let generation = if task.assigned_generation() > 0 {
                format!(" #{}", task.assigned_generation())
            } else {
                String::new()
            };
            let waits: Vec<&str> = task.waits().iter().map(|wait| wait.text.as_str()).collect();
            let waits = if waits.is_empty() { String::new() } else { format!(", waits for {}", waits.join(" and ")) };
            let blocked = if task.blocked().is_empty() { String::new() } else { format!(" [{}]", task.blocked()) };
            let text = format!("{} -> {assigned}{generation}{waits}{blocked}", task.container_name);
            let key = format!("{:06}", task.sequence);
            if self.seen.get(&key) != Some(&text) {
                let _ = writeln!(out, "  {text}");
            }
            now.insert(key, text);
        }
        for (key, text) in &self.seen {
            if !now.contains_key(key) {
                let _ = writeln!(out, "  {} is gone", text.split(" -> ").next().unwrap_or_default());
            }
        }
        self.seen = now;
    }

    fn tasks(&self, out: &mut String) {
        let mut tasks: Vec<_> = self.world.state.tasks.values().collect();
        tasks.sort_by(|a, b| (&a.stack, a.order()).cmp(&(&b.stack, b.order())));
        for task in tasks {
            let network = match task.network.as_ref().expect("every task has a network") {
                TaskNetwork::None => "none".to_owned(),
                TaskNetwork::Host => "host".to_owned(),
                TaskNetwork::Task(id) => format!("of {}", self.world.state.tasks[id].container_name),
                TaskNetwork::Endpoints { endpoints, .. } => {
                    let one = |endpoint: &orch_assignment::EndpointAssignment| {
                        let six = endpoint.ipv6.map_or_else(String::new, |six| format!(" {six}"));
                        format!(
                            "{} {}{six}",
                            endpoint.network,
                            endpoint.ipv4.map_or_else(|| "-".to_owned(), |four| four.to_string())
                        )
                    };
                    endpoints.iter().map(one).collect::<Vec<_>>().join(", ")
                }
            };
            let (desired, state) =
                (format!("{:?}", task.desired()).to_lowercase(), format!("{:?}", task.status.state).to_lowercase());
            let _ = writeln!(out, "{} {desired} {state} ({network})", task.container_name);
        }
    }

    fn objects(&self, out: &mut String) {
        let assignment = self.world.assignment();
        for network in assignment.networks {
            let subnets = [network.subnet4, network.subnet6].into_iter().flatten().collect::<Vec<_>>().join(" ");
            let lan = network.lan.map(|lan| format!(" on the LAN of {}", lan.parent)).unwrap_or_default();
            let _ = writeln!(out, "network {} {subnets}{lan}", network.name);
        }
        for name in assignment.removed_networks {
            let _ = writeln!(out, "remove network {name}");
        }
        for volume in assignment.volumes {
            let _ = writeln!(out, "volume {}", volume.name);
        }
        for name in assignment.removed_volumes {
            let _ = writeln!(out, "remove volume {name}");
        }
        let _ = writeln!(out, "stacks: {}", self.world.state.stacks.keys().cloned().collect::<Vec<_>>().join(" "));
    }

    fn names(&self, out: &mut String) {
        for name in self.world.assignment().names.iter() {
            let addresses: Vec<String> = name.addresses.iter().map(ToString::to_string).collect();
            let _ = writeln!(out, "{} {} {}", name.network, name.name, addresses.join(" "));
        }
    }

    /// The cached assignment must equal one that is derived from scratch.
    fn check_cache(&self) {
        let fresh = orch_core::Assignments::new(&self.world.state).of(&self.world.state, &self.world.node);
        assert_eq!(self.world.assignment(), fresh);
    }
}

fn refused(out: &mut String, refusal: &Refusal) {
    let _ = writeln!(out, "refused ({}): {refusal}", refusal.code());
    if let Some(hint) = refusal.hint() {
        let _ = writeln!(out, "hint: {hint}");
    }
}

fn desired(word: &str) -> DesiredTask {
    match word {
        "created" => DesiredTask::Created,
        "running" => DesiredTask::Running,
        "paused" => DesiredTask::Paused,
        "stopped" => DesiredTask::Stopped,
        "removed" => DesiredTask::Removed,
        other => panic!("unknown state {other}"),
    }
}

fn state(word: &str) -> TaskState {
    match word {
        "created" => TaskState::Created,
        "starting" => TaskState::Starting,
        "running" => TaskState::Running,
        "restarting" => TaskState::Restarting,
        "exited" => TaskState::Exited,
        "failed" => TaskState::Failed,
        "removed" => TaskState::Removed,
        other => panic!("unknown state {other}"),
    }
}

macro_rules! scripts {
    ($($name:ident)*) => {
        const SCRIPTS: &[&str] = &[$(concat!(stringify!($name), ".txt")),*];
        $(
        #[test]
        fn $name() {
            check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(concat!(stringify!($name), ".txt")));
        }
        )*
    };
}

scripts! {
    starts_four_dependent_services_in_order
    recreates_only_changed_services_and_names_the_change
    scales_up_and_down
    removes_a_stack_in_reverse_order
    passes_failures_on_to_dependents
    runs_a_one_shot_once
    restarts_dependents_with_restart_true
    create_stops_followers
    stops_and_starts_in_order
    joins_namespaces_of_other_containers
    assigns_addresses_and_keeps_them
    refuses_conflicts_before_creating_anything
    removes_orphans_on_request
    runs_one_offs
    waits_for_readiness_of_x_ready_services
    replaces_changed_networks
    mounts_secrets_and_configs
    moves_containers_from_a_bridge_to_a_lan
    waits_for_a_node
    stop_order_passes_through_a_completed_one_shot
    connects_and_disconnects_a_running_task
    restarts_exited_containers
    stops_replicas_but_not_one_offs
    restarts_in_turn_with_an_update_config
    runs_shared_pre_start_steps_in_one_replica
    runs_jobs_to_completion
    runs_scheduled_jobs_once
    replaces_and_overlaps_runs_of_jobs
    runs_shared_steps_before_an_update
    replaces_the_certificate_authority
    binds_clients_to_stacks
}

#[test]
fn every_script_is_run() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata");
    for entry in std::fs::read_dir(dir).expect("the scripts are there") {
        let name = entry.expect("it can be read").file_name();
        assert!(SCRIPTS.iter().any(|script| name == *script), "{} has no line in scripts!", name.display());
    }
}

#[test]
fn service_applied_by_an_older_version_gets_its_gpu_with_the_next_up() {
    let mut world = World::of_the_first_release().and_node(&[]);
    let spec = Arc::new(stack("web", "services: {app: {image: app, gpus: all}}"));
    let needs = |world: &World| world.assignment().tasks.iter().map(|task| task.needs_devices).collect::<Vec<_>>();
    world.up(&spec, UpOptions::default()).expect("its request had no effect");
    world.agent();
    world.apply(Command::Member(MemberChange::Rules { newest: NEWEST }));
    world.agent();
    assert_eq!(needs(&world), [false], "running containers are unchanged");
    world.up(&spec, UpOptions::default()).expect("it can be applied");
    world.agent();
    assert_eq!(needs(&world), [true]);
}

#[test]
fn removed_networks_stay_assigned_until_nodes_confirm() {
    let mut world = World::with_node(&[]);
    let spec = Arc::new(stack("web", "services: {app: {image: app}}"));
    world.up(&spec, UpOptions::default()).expect("it can be applied");
    world.agent();
    world.apply(Command::RemoveStack(Down { stack: "web".to_owned(), ..Down::default() }));
    // The task is removed; the confirmation for the network is lost.
    world.agent_step();
    assert_eq!(world.assignment().removed_networks, [NetworkName::from("web_default")]);
    world.report(NodeReport::NetworksRemoved(vec!["web_default".into()]));
    assert!(world.state.stacks.is_empty() && world.state.networks.is_empty());
}
