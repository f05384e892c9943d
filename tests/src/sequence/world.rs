//! The hosts of a sequence, and how its steps are carried out.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde_json::Value;

use super::backups::{Awaited, time_of};
use super::busy_store::while_loading;
use super::die_events::Watcher;
use super::intent::{End, Intent, Outcome};
use super::observation::{Observation, disks_of, get, text};
use super::probe::Outside;
use super::situation::{Probes, Situation};
use super::stack_file::{BINDS, CONFIGURATION, DISK, FOLDERS, PASSPHRASE, StackFile, UNWRITTEN};
use super::step::{Command, Setup, Step};
use super::{Finding, Invariant, fault, generated, status};
use crate::cluster::Hosts;
use crate::disk::{Disk, FileSystem};
use crate::host::{Host, RUN};
use crate::http::call_at_socket;
use crate::image;
use crate::machine::Place;
use crate::segment::address;
use crate::wait::until;

/// The password in the administrator's secret, and the beginning of its content in base64.
pub(super) const SECRET: [&str; 2] = ["swordfish", "YWRtaW46c3dvcmRmaXNo"];
/// No command of a sequence, nor the work that it starts, takes this long on a busy machine.
const LIMIT: Duration = Duration::from_secs(60);
/// How long a rolling update may continue after its step. One that waits for a dependency takes ten minutes.
const UPDATE_TIME: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long nothing must change after an interrupted command: while a restore copies, the API shows nothing of it.
const QUIET_TIME: Duration = Duration::from_millis(1000);

/// Room for the images, and for the large one of a busy store.
const DISK_MEBIBYTES: u32 = 256;

/// A step that has been carried out.
#[derive(Debug, Default)]
pub(super) struct Done {
    pub(super) outcomes: Vec<Outcome>,
    /// The same command with `--dry-run`, just before. Two commands at once have none.
    pub(super) dry_run: Option<Outcome>,
    /// Whether the dry run must name each volume that goes.
    pub(super) is_rehearsed: bool,
    pub(super) has_lost_host: bool,
    had_full_disk: bool,
    pub(super) backup: Option<Awaited>,
}

impl Done {
    /// Each command with the one that ran beside it.
    pub(super) fn with_others(&self) -> impl Iterator<Item = (&Outcome, Option<&Outcome>)> {
        self.outcomes.iter().enumerate().map(|(place, it)| (it, self.outcomes.get(1 - place)))
    }

    /// Whether removed data need not be able to come back. The trash keeps nothing on a full disk.
    pub(super) fn may_destroy(&self) -> bool {
        self.had_full_disk || self.outcomes.iter().any(|it| it.intent.command == "reset" || it.intent.has("--erase"))
    }

    /// Whether work may be in progress that the API does not show.
    pub(super) fn may_continue(&self) -> bool {
        self.has_lost_host || self.outcomes.iter().any(|it| it.end == End::Interrupted)
    }
}

pub(super) struct World {
    hosts: Hosts,
    setup: Setup,
    has_own_disk: bool,
    files: BTreeMap<&'static str, StackFile>,
    watcher: Watcher,
    outside: Outside,
    /// The index of the last event that was observed.
    index: u64,
    hint: Option<Command>,
}

/// Sets the fields that `changes` has, at any depth.
fn overlay(document: &mut Value, changes: Value) {
    match changes {
        Value::Object(fields) => fields.into_iter().for_each(|(name, value)| overlay(&mut document[name], value)),
        value => *document = value,
    }
}

impl World {
    pub(super) fn new(setup: Setup, has_own_disk: bool) -> Self {
        let hosts = match setup {
            // Without a cable, which would count as a trace.
            Setup::Single => {
                let host = Host::new();
                host.start_agent();
                Hosts { hosts: vec![host], ..Hosts::new(0) }
            }
            Setup::Cluster => Hosts::cluster(&[]),
            Setup::Three => Hosts::managers(3),
        };
        let first = hosts.host(1);
        if has_own_disk {
            Disk::attach(first, FileSystem::Ext4, DISK_MEBIBYTES);
        }
        first.orch(&["system", "docker-socket", "on"]).ok();
        let watcher = Watcher::start(first.path(format!("{RUN}/docker.sock")));
        for (_, folder, _) in FOLDERS {
            first.write(&format!("{folder}/test.env"), "LEVEL=debug\n");
            first.write(&format!("{folder}/passphrase"), PASSPHRASE);
            // These begin with files, like configuration and like a database that comes from Docker.
            for filled in [UNWRITTEN[0], UNWRITTEN[1], BINDS[1].1] {
                first.write(&format!("{folder}/{filled}/first"), "");
            }
            (1..=2).for_each(|it| first.write(&format!("{folder}/users{it}"), &format!("admin:{}{it}\n", SECRET[0])));
        }
        first.write("fix/.env", "ORCH_COPY=fix\n");
        first.write("import/imported", "");
        first.bash("tar -C import -cf import.tar .").run().ok();
        image::root_archive(&first.folder().join("solo.tar"), &[]);
        first.orch(&["secret", "create", "users", "shop/users1"]).ok();
        if setup != Setup::Single {
            first.orch(&["cluster", "client", "create", "alice", "--stack", "blog"]).ok();
            first.orch(&["cluster", "client", "create", "reader", "--role", "read"]).ok();
        }
        let files = ["shop", "blog"].map(|name| (name, StackFile::new(name))).into();
        let outside = Outside::beside(&hosts.hosts);
        let mut world = Self { hosts, setup, has_own_disk, files, watcher, outside, index: 0, hint: None };
        for stack in ["shop", "blog"] {
            world.edit(stack, if setup == Setup::Single { "-cluster" } else { "+cluster" });
        }
        // The files that one host lacks are sent.
        for (_, folder, _) in FOLDERS.iter().filter(|_| setup == Setup::Three) {
            let hidden = world.path(&format!("{folder}/{CONFIGURATION}"));
            world.hosts.host(3).sh(Place::Host, &format!("mount -t tmpfs tmpfs {hidden}"));
        }
        if setup == Setup::Three {
            world.mount_disks();
        }
        world
    }

    /// Gives each host its own files in the folders [`DISK`].
    fn mount_disks(&self) {
        for (number, host) in (1..).zip(&self.hosts.hosts) {
            let mount = |(_, folder, _)| {
                let own = self.path(&format!("{}/{folder}/{DISK}", disks_of(number)));
                let point = self.path(&format!("{folder}/{DISK}"));
                format!("mkdir -p {own} {point}; mount --bind {own} {point}")
            };
            host.sh(Place::Host, &FOLDERS.map(mount).join("\n"));
        }
    }

    /// Probes the hosts, which are at rest.
    pub(super) fn situation(&self, now: &Observation) -> Situation {
        Probes { hosts: &self.hosts.hosts, outside: &self.outside, now }.situation(self.files.values())
    }

    fn first(&self) -> &Host {
        self.hosts.host(1)
    }

    fn path(&self, name: &str) -> String {
        self.first().folder().join(name).display().to_string()
    }

    fn file(&self, folder: &str) -> &StackFile {
        &self.files[if folder == "blog" { "blog" } else { "shop" }]
    }

    fn edit(&mut self, stack: &str, change: &str) {
        self.files.get_mut(stack).into_iter().for_each(|file| file.edit(change));
        for (name, folder, _) in FOLDERS {
            self.first().write(&format!("{folder}/stack.yaml"), &self.file(name).text(&self.path("repository")));
            self.first().write(&format!("{folder}/{CONFIGURATION}/version"), &self.file(name).version.to_string());
        }
    }

    /// Loads the images again after a prune, as a user would pull them.
    fn provide_images(&self) {
        let images = format!("{:?}", get(self.first(), "/v1/images"));
        if !images.contains("busybox:latest") {
            self.first().load("busybox");
        }
        if !images.contains("solo:latest") {
            self.first().orch(&["image", "import", "solo.tar", "solo"]).ok();
        }
        if self.file("shop").has("own-image") && !images.contains("database:latest") {
            image::root_archive(&self.first().folder().join("database.tar"), &[("database", "")]);
            self.first().orch(&["image", "import", "database.tar", "database"]).ok();
        }
    }

    /// Carries out a step; `None` if there is nothing to check.
    pub(super) fn take(&mut self, step: &Step, before: &Observation) -> Result<Option<Done>, Finding> {
        let had_full_disk = matches!(step, Step::Fault(fault, _) if fault.is_of_disk());
        let mut done = Done { had_full_disk, ..Done::default() };
        if !matches!(step, Step::Edit { .. }) {
            self.provide_images();
        }
        if let Step::Run(command)
        | Step::Rehearse(command)
        | Step::Kill(.., command)
        | Step::Crash(_, command)
        | Step::Fault(_, command) = step
        {
            done.is_rehearsed = matches!(step, Step::Rehearse(_));
            done.dry_run = self.run_dry(command, before)?;
        }
        done.outcomes = match step {
            Step::Edit { stack, change } => {
                self.edit(stack, change);
                return Ok(None);
            }
            Step::Hint => return self.hint.take().map_or(Ok(None), |hint| self.take(&Step::Run(hint), before)),
            Step::Lose => {
                done.has_lost_host = self.lose_host(before)?;
                Vec::new()
            }
            Step::Outage => {
                done.has_lost_host = self.cut_off_database(before);
                Vec::new()
            }
            Step::Ask => {
                self.ask()?;
                self.compare_plans(before)?;
                Vec::new()
            }
            Step::Backup => {
                done.backup = self.await_backup(before)?;
                Vec::new()
            }
            Step::Run(command) => vec![self.run(command, before, None)?],
            Step::Rehearse(command) => {
                if Observation::of_api(&self.hosts.hosts).is_ok_and(|it| it.objects() != before.objects())
                    && !before.is_updating()
                {
                    let text = format!("the dry run of `{command}` has changed something");
                    return Err(Invariant::RefusalChangesNothing.broken(text));
                }
                vec![self.run(command, before, None)?]
            }
            Step::Kill(signal, delay, command) => vec![self.run(command, before, Some((*signal, *delay)))?],
            Step::Both(first, delay, second) => self.run_both(first, *delay, second, before)?,
            Step::Busy(first, delay, second) => {
                while_loading(self.hosts.host(first.host), LIMIT, || self.run_both(first, *delay, second, before))??
            }
            Step::Throughout(command, repeated) => std::thread::scope(|scope| {
                let (first, begun) = (scope.spawn(|| self.run(command, before, None)), Instant::now());
                let mut last = self.run(repeated, before, None)?;
                while !first.is_finished() {
                    // A long command has long phases.
                    std::thread::sleep(begun.elapsed() / 100);
                    last = self.run(repeated, before, None)?;
                }
                Ok(vec![first.join().expect("a command does not panic")?, last])
            })?,
            Step::Crash(delay, command) => std::thread::scope(|scope| {
                let host = self.hosts.host(command.host);
                let agent = host.agent().expect("an agent runs");
                let outcome = scope.spawn(|| self.run(command, before, None));
                std::thread::sleep(Duration::from_millis(*delay));
                host.kill(agent, Signal::SIGKILL);
                host.start_agent();
                Ok(vec![interrupted_unless_done(outcome.join().expect("a command does not panic")?)])
            })?,
            Step::Fault(fault, command) => fault.during(self.first(), || {
                let outcome = self.run(command, before, None)?;
                self.await_truth().map(|()| vec![interrupted_unless_done(outcome)])
            })?,
            Step::Breakdown(fault) => {
                return fault.during(self.first(), || {
                    fault::crash_containers(self.first());
                    self.await_truth().map(|()| None)
                });
            }
        };
        self.hint = done.outcomes.iter().find_map(hint);
        Ok(Some(done))
    }

    fn await_truth(&self) -> Result<(), Finding> {
        fault::await_truth(self.first()).map_err(|text| Invariant::FaultsAreProblems.broken(text))
    }

    /// Runs a command with `--dry-run`, if it has that option.
    fn run_dry(&self, command: &Command, before: &Observation) -> Result<Option<Outcome>, Finding> {
        let has_option = command.meaning.is_none() && Intent::new(command, self.file(&command.folder)).has_dry_run();
        let words = match command.words.strip_prefix("compose ") {
            Some(words) => format!("compose --dry-run {words}"),
            None => format!("--dry-run {}", command.words),
        };
        has_option.then(|| self.run(&Command { words, ..command.clone() }, before, None)).transpose()
    }

    fn run_both(
        &self,
        first: &Command,
        delay: u64,
        second: &Command,
        before: &Observation,
    ) -> Result<Vec<Outcome>, Finding> {
        std::thread::scope(|scope| {
            let first = scope.spawn(|| self.run(first, before, None));
            std::thread::sleep(Duration::from_millis(delay));
            let second = self.run(second, before, None);
            Ok(vec![first.join().expect("a command does not panic")?, second?])
        })
    }

    fn run(&self, command: &Command, before: &Observation, kill: Option<(Signal, u64)>) -> Result<Outcome, Finding> {
        let file = self.file(&command.folder);
        let mut words = command.words.replace("%spec", &file.for_api().to_string());
        words = words.replace("%archive", &self.path("import.tar")).replace("%repository", &self.path("repository"));
        if let Some((_, number)) = command.words.split_once("%key") {
            self.first().write(&format!("key{number}"), number);
            words = words.replace("%key", &self.path("key"));
        }
        for task in &before.tasks {
            words =
                words.replace(&format!("%task:{}/", text(task, "container_name")), &format!("{}/", text(task, "id")));
        }
        let words: Vec<&str> = words.split(' ').collect();
        let (end, output) = match command.program.as_str() {
            "api" | "socket" => self.request(command, &words),
            _ => self.execute(command, &words, kill),
        }
        .map_err(|output| {
            Invariant::CommandsEnd.broken(format!("`{command}` still runs after {LIMIT:?}:\n{output}"))
        })?;
        Ok(Outcome { command: command.clone(), intent: Intent::new(command, file), end, output })
    }

    /// Runs a program. The error is its output, if it does not end.
    fn execute(&self, command: &Command, words: &[&str], kill: Option<(Signal, u64)>) -> Result<(End, String), String> {
        let (work, server) = (self.first().folder(), format!("tcp://{}", address(1)));
        let folder = FOLDERS.iter().find(|(name, ..)| *name == command.folder).map_or("", |(_, folder, _)| folder);
        let host = self.hosts.host(command.host);
        let invocation = match command.program.as_str() {
            "alice" | "reader" => host.invoke(&[&["--host", &server], words].concat()),
            program => host.invoke(words).called(program),
        };
        let invocation = invocation.folder(&work.join(folder)).env("PWD", &work.join(folder).to_string_lossy());
        let invocation = invocation.env("ORCH_CERT_PATH", &work.join(&command.program).to_string_lossy());
        let (mut running, begun) = (invocation.env("ORCH_PASSPHRASE", PASSPHRASE).start(), Instant::now());
        let mut kill = kill.map(|(signal, delay)| (signal, Duration::from_millis(delay)));
        let mut is_killed = false;
        while !running.ended() {
            if let Some((signal, _)) = kill.take_if(|(_, delay)| begun.elapsed() >= *delay) {
                running.signal(signal);
                is_killed = true;
            }
            // It has said that it waits for its user, who has drained or filled the nodes.
            if !is_killed
                && begun.elapsed() > 2 * UPDATE_TIME
                && running.stderr().lines().any(|it| it.contains("no suitable node"))
            {
                kill = Some((Signal::SIGINT, Duration::ZERO));
            }
            if begun.elapsed() > LIMIT {
                return Err(running.stderr());
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        let output = running.exits_within(LIMIT);
        let has_progress = output.stderr.lines().any(|line| {
            ["container ", "volume ", "network ", "snapshot ", "service "]
                .iter()
                .any(|it| line.trim().to_lowercase().starts_with(it))
        });
        // These print no progress, and fail also when the work that they wait for fails.
        let is_silent = [
            "service ",
            "secret ",
            "container ",
            "volume pin",
            "volume mv",
            "job ",
            "run ",
            "ci ",
            "prune",
            "rebalance",
        ]
        .iter()
        .any(|it| command.words.contains(it) || command.meaning.is_some());
        let end = match output.code {
            0 => End::Succeeded,
            _ if is_killed => End::Interrupted,
            2 => End::Refused,
            1 if !has_progress && !is_silent => End::Refused,
            _ => End::Failed,
        };
        Ok((end, output.stdout + &output.stderr))
    }

    /// Sends a request, and waits for the work that it starts. The error is why it has no answer in time.
    fn request(&self, command: &Command, words: &[&str]) -> Result<(End, String), String> {
        let is_docker = command.program == "socket";
        let socket =
            self.hosts.host(command.host).path(format!("{RUN}/{}.sock", if is_docker { "docker" } else { "orch" }));
        let begun = Instant::now();
        let call = |path: &str, body: &str| call_at_socket(&socket, [words[0], path], &[], body, LIMIT);
        let is_of_swarm = is_docker && ["/services/", "/secrets/", "/nodes/"].iter().any(|it| words[1].starts_with(it));
        let (mut path, mut body) = (words[1].to_owned(), (*words.get(2).unwrap_or(&"")).to_owned());
        if let Some((object, query)) = words[1].split_once("/update").filter(|_| is_of_swarm) {
            // The body has only the changes: clients of Swarm post what they have read, with its version.
            let read = call_at_socket(&socket, ["GET", object], &[], "", LIMIT);
            let mut read: Value = read.ok().and_then(|it| serde_json::from_str(&it.body).ok()).unwrap_or_default();
            overlay(&mut read["Spec"], serde_json::from_str(&body).expect("a template has JSON"));
            path = format!("{object}/update?version={}{}", read["Version"]["Index"], query.replace('?', "&"));
            body = read["Spec"].to_string();
        }
        let mut answer = call(&path, &body);
        while let Ok(work) = &answer
            && let Some(stack) = words[1].strip_suffix("/snapshots")
            && let Ok(work) = serde_json::from_str::<Value>(&work.body)
            && work["id"].is_string()
            && work["result"].is_null()
            && begun.elapsed() < LIMIT
        {
            answer = call(&format!("{stack}/work/{}", text(&work, "id")), "");
        }
        match answer {
            _ if begun.elapsed() >= LIMIT => Err(format!("{answer:?}")),
            Err(error) => Ok((End::Interrupted, error)),
            Ok(answer) => {
                assert!(!answer.body.contains("Failed to deserialize"), "`{command}` tests nothing: {}", answer.body);
                let end = match answer.status {
                    200..400 if is_docker && !is_of_swarm => End::Succeeded,
                    200..400 => End::Accepted,
                    400..500 => End::Refused,
                    _ => End::Failed,
                };
                let has_warnings = !answer.body.contains(r#""warnings":[]"#) && answer.body.contains(r#""warnings""#)
                    || answer.body.contains(r#""Warnings":[""#);
                Ok((end, format!("{}{}", if has_warnings { "warning: " } else { "" }, answer.body)))
            }
        }
    }

    /// Waits until the hosts are at rest, and observes them.
    pub(super) fn observe(&mut self, may_continue: bool) -> Result<Observation, Finding> {
        let quiet = if may_continue { QUIET_TIME } else { POLL_INTERVAL };
        let (begun, mut last, mut since) = (Instant::now(), None, Instant::now());
        loop {
            let now = Observation::of_api(&self.hosts.hosts);
            let objects = now.as_ref().ok().map(Observation::objects);
            let work = match &now {
                Ok(now) if now.is_updating() && begun.elapsed() < UPDATE_TIME => Some("an update".to_owned()),
                Ok(now) if now.is_updating() && begun.elapsed() > 2 * UPDATE_TIME => None,
                Ok(now) => now.work(),
                Err(error) => Some(error.clone()),
            };
            if work.is_some() || objects != last {
                (last, since) = (objects, Instant::now());
            } else if since.elapsed() >= quiet
                && let Ok(now) = now.and_then(|now| now.complete(&self.hosts.hosts, self.index))
            {
                self.index = now.events.iter().filter_map(|it| it["index"].as_u64()).fold(self.index, u64::max);
                return Ok(now);
            }
            if begun.elapsed() > LIMIT {
                return Err(Invariant::CommandsEnd.broken(format!("still in progress: {}", work.unwrap_or_default())));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Fails if a client has found a container running after the event of its exit.
    pub(super) fn check_events(&self) -> Result<(), Finding> {
        let stale = self.watcher.stale_container();
        stale.map_or(Ok(()), |name| {
            Err(Invariant::EventsFollowState.broken(format!("{name} runs after its event `die`")))
        })
    }

    /// Asks until `status` agrees with the answers of the services.
    fn ask(&self) -> Result<(), Finding> {
        let begun = Instant::now();
        loop {
            let now = Observation::of_api(&self.hosts.hosts).and_then(|it| it.complete(&self.hosts.hosts, self.index));
            match now.and_then(|now| status::ask(self.first(), &now)) {
                Err(text) if begun.elapsed() > status::GRACE + LIMIT / 2 => {
                    return Err(Invariant::StatusIsTrue.broken(text));
                }
                Err(_) => std::thread::sleep(40 * POLL_INTERVAL),
                Ok(()) => return Ok(()),
            }
        }
    }

    /// Fails if the role `read` finds changes in a file in which the administrator finds none.
    fn compare_plans(&self, before: &Observation) -> Result<(), Finding> {
        let plan = |program: &str| {
            self.run(&Command::parse(&format!("shop@1 {program} plan")).expect("it is a command"), before, None)
        };
        if self.setup == Setup::Single || before.is_updating() || !plan("orch")?.has_succeeded() {
            return Ok(());
        }
        match plan("reader")? {
            outcome if outcome.has_succeeded() => Ok(()),
            outcome => {
                Err(Invariant::ListsAreTrue.broken(format!("only a reader's plan has changes:\n{}", outcome.output)))
            }
        }
    }

    /// Waits for a scheduled backup of `shop` that begins from now on. `None` = it has no schedule, or its status has an error.
    fn await_backup(&self, before: &Observation) -> Result<Option<Awaited>, Finding> {
        let (since, begun) = (jiff::Timestamp::now(), Instant::now());
        let read = |path| get(self.first(), path).unwrap_or_default();
        loop {
            let stack = read("/v1/stacks").into_iter().find(|it| it["name"] == "shop").unwrap_or_default();
            let status = stack["backup"].clone();
            // A busy machine may be late.
            let has_error = status["error"].as_str().is_some_and(|it| !it.contains("is late"));
            if !status.is_object() || has_error || before.is_updating() {
                return Ok(None);
            }
            let is_new = |it: &Value| it["stack"] == "shop" && it["name"] == status["name"] && time_of(it) > since;
            if read("/v1/snapshots").iter().any(is_new) {
                let list = ["-p", "shop", "snapshot", "ls", "--format", "json", "--repo", &self.path("repository")];
                let listed = self.first().invoke(&list).env("ORCH_PASSPHRASE", PASSPHRASE).run();
                if listed.code != 0 {
                    return Err(Invariant::BackupsStay.broken(listed.transcript()));
                }
                let listed = listed.stdout.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
                return Ok(Some(Awaited { status, listed }));
            }
            if begun.elapsed() > LIMIT + LIMIT / 2 {
                return Err(Invariant::BackupsStay.broken(format!("there is neither a backup nor an error: {status}")));
            }
            std::thread::sleep(8 * POLL_INTERVAL);
        }
    }

    /// Cuts off the host of `shop_data` if that is listed with a usable replica. Returns whether it did.
    fn lose_host(&self, before: &Observation) -> Result<bool, Finding> {
        let (read, begun) = (|| get(self.first(), "/v1/volumes").unwrap_or_default(), Instant::now());
        while self.file("shop").has("replicated")
            && read().iter().all(|it| it["name"] != "shop_data" || it["replica"].is_null())
            && begun.elapsed() < 2 * UPDATE_TIME
        {
            std::thread::sleep(8 * POLL_INTERVAL);
        }
        let volumes = read();
        let is_promised =
            |it: &&Value| it["name"] == "shop_data" && it["replica"].is_object() && it["replica_problem"].is_null();
        let volume = volumes.iter().find(is_promised);
        let runs = before
            .container("shop-db-1")
            .is_some_and(|it| it.get("state") == "running" && it.get("health") != "unhealthy");
        let lost = volume.filter(|_| runs).and_then(|it| text(it, "hostname").strip_prefix("host")?.parse::<u8>().ok());
        let Some(lost) = lost else { return Ok(false) };
        self.hosts.segment.cut(lost).expect("a cable can be cut");
        let (other, begun) = (self.hosts.host(usize::from(lost) % 3 + 1), Instant::now());
        let node = volume.map_or("", |it| text(it, "node"));
        let runs_elsewhere = |it: &Value| {
            it["stack"] == "shop" && it["service"] == "db" && it["node"] != node && it["status"]["state"] == "running"
        };
        while !get(other, "/v1/tasks").is_ok_and(|tasks| tasks.iter().any(runs_elsewhere)) {
            if begun.elapsed() > LIMIT {
                let said =
                    other.orch(&["-p", "shop", "ps", "-a"]).transcript() + &other.orch(&["volume", "ls"]).transcript();
                return Err(
                    Invariant::ListsAreTrue.broken(format!("the database does not run without host{lost}:\n{said}"))
                );
            }
            std::thread::sleep(4 * POLL_INTERVAL);
        }
        self.hosts.segment.reconnect(lost).expect("a cable can be plugged in");
        self.hosts.wait_for_nodes(usize::from(lost) % 3 + 1);
        self.hosts.wait_for_voters();
        Ok(true)
    }

    /// Cuts off the host of the database of `shop`, until the others have had the time to start it elsewhere. Returns whether it did.
    fn cut_off_database(&self, before: &Observation) -> bool {
        let database = before.replicas("shop", "db").find(|it| it.runs() && self.setup == Setup::Three);
        let is_its_host =
            |host: &Host| database.and_then(|it| it.root.as_ref()).is_some_and(|it| it.starts_with(host.path("/")));
        let Some((lost, _)) = (1..).zip(&self.hosts.hosts).find(|(_, host)| is_its_host(host)) else { return false };
        let other = usize::from(lost) % 3 + 1;
        self.hosts.segment.cut(lost).expect("a cable can be cut");
        until(LIMIT, "the host is down", || {
            let nodes = get(self.hosts.host(other), "/v1/nodes").unwrap_or_default();
            nodes.iter().any(|it| it["hostname"] == format!("host{lost}") && it["state"] == "down")
        });
        // The database may rightly wait, which no state tells from a replacement that is yet to come.
        std::thread::sleep(QUIET_TIME);
        self.hosts.segment.reconnect(lost).expect("a cable can be plugged in");
        self.hosts.wait_for_nodes(other);
        self.hosts.wait_for_voters();
        true
    }

    /// Removes all stacks, containers, volumes and snapshots, and checks that nothing of them is left.
    pub(super) fn remove_everything(mut self) -> Result<(), Finding> {
        let now = self.observe(false)?;
        let first = self.first();
        for name in now.containers.iter().filter(|it| it.get("stack").is_empty()).map(|it| it.get("name")) {
            first.orch(&["container", "rm", "-f", name]);
        }
        // Twice: a stack keeps the networks and volumes that another one uses.
        let stacks = now.stacks.iter().map(|it| text(it, "name")).chain(FOLDERS.map(|(.., stack)| stack));
        for stack in stacks.collect::<Vec<_>>().repeat(2) {
            first.orch(&["-p", stack, "down", "-v", "-t", "0"]);
        }
        // A scheduled one may have been under way.
        let now = self.observe(true)?;
        let first = self.first();
        for snapshot in &now.snapshots {
            first.orch(&["-p", text(snapshot, "stack"), "snapshot", "rm", text(snapshot, "name")]);
        }
        first.orch(&["network", "prune", "-f"]);
        self.hosts.hosts.iter().for_each(|host| drop(host.orch(&["volume", "prune", "-f", "-a", "--erase"])));
        // A verification outlives its killed client, and may have made its copy by now. That must go by itself.
        let (begun, mut now) = (Instant::now(), self.observe(false)?);
        while now.volumes_on_disk.iter().any(|it| it.contains("-verify-")) && begun.elapsed() < LIMIT {
            now = self.observe(true)?;
        }
        let left = Vec::from_iter(
            now.objects().into_iter().chain(now.volumes_on_disk.iter().map(|it| format!("folder {it}"))),
        );
        if !left.is_empty() {
            return Err(Invariant::NothingIsLeft.broken(left.join(", ")));
        }
        // A cluster keeps its tunnels and keys, and a disk its mount.
        if self.setup != Setup::Single || self.has_own_disk {
            return Ok(());
        }
        self.first().orch(&["system", "docker-socket", "off"]).ok();
        let host = self.hosts.hosts.remove(0);
        catch_unwind(AssertUnwindSafe(|| host.leaves_no_trace())).map_err(|panic| {
            Invariant::NothingIsLeft.broken(panic.downcast_ref::<String>().cloned().unwrap_or_default())
        })
    }
}

/// A command that a fault has ended may have done a part of its work.
fn interrupted_unless_done(outcome: Outcome) -> Outcome {
    Outcome { end: if outcome.has_succeeded() { outcome.end } else { End::Interrupted }, ..outcome }
}

/// The first command that an output advises, if it is complete and one that sequences have.
fn hint(outcome: &Outcome) -> Option<Command> {
    let quoted = outcome.output.split('`').skip(1).step_by(2);
    let undo = outcome.output.contains(": orch undo").then_some("orch undo");
    let mut advised = quoted.chain(undo).filter_map(|it| it.strip_prefix("orch "));
    let templates = generated();
    let is_known = |words: &&str| {
        let first_two: Vec<&str> = words.split(' ').take(2).collect();
        let is_complete = !words.contains(|c: char| c.is_uppercase() || "'…".contains(c)) && !words.starts_with('-');
        is_complete
            && templates.iter().any(|it| it.split(' ').skip(1).take(first_two.len()).eq(first_two.iter().copied()))
    };
    let words = advised.find(is_known)?;
    let words = if words == "up" { "up -d".to_owned() } else { words.to_owned() };
    let program = if outcome.command.program == "alice" { "alice" } else { "orch" };
    Some(Command { program: program.to_owned(), words, meaning: None, ..outcome.command.clone() })
}
