//! The matrix of connections: every client tries every port of drawn stacks, and the packets must agree with the [`model`].
//!
//! A run draws a plan, deploys it, and makes rounds of all attempts: at rest, with a build and `debug`, while an agent restarts, during an
//! update, and while services sleep. A forbidden packet must never arrive. An allowed connection must work, unless its container is being
//! replaced or the agent itself serves it.

mod attempt;
mod lookup;
pub mod model;
mod party;
mod plan;
mod probe;
mod round;
mod stack_file;
pub mod table;
mod verdict;
mod world;

use std::cell::LazyCell;
use std::time::{Duration, Instant};

use self::attempt::Attempt;
use self::model::Target;
use self::party::{DEBUG_VARIABLE, LABEL_VARIABLE, Party};
use self::plan::{Plan, STACKS, Service, one_in, pick};
use self::round::Round;
use self::verdict::Difference;
pub use self::verdict::Report;
use self::world::{World, find_virtual_addresses};
use crate::random::SeededRandom;
use crate::wait::{WAIT_TIMEOUT, print_duration, print_note, until};

/// How long an allowed connection may take while the nodes still learn of a change. The round is then repeated.
const EARLY_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long they may take for that.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Draws stacks for this many nodes, and tries all connections among them.
#[must_use]
pub fn run(seed: u64, nodes: u8) -> Report {
    print_note(&format!("ORCH_TESTS_SEED={seed}"));
    // The generator ignores the lowest bit.
    let mut random = SeededRandom::from(seed << 1);
    let plan = Plan::draw(&mut random, nodes);
    let began = Instant::now();
    let world = World::new(&plan);

    let mut run = Run { world: &world, plan, random, report: Report::default() };
    run.settle("at rest", &world.planned_parties(&run.plan));
    run.with_build_and_debug();
    run.restart_agent();
    run.update();
    run.sleep();

    print_duration(&format!("seed {seed} on {nodes} nodes: {}", run.report), began);
    run.report
}

struct Run<'a> {
    world: &'a World,
    plan: Plan,
    random: SeededRandom,
    report: Report,
}

impl Run<'_> {
    /// Repeats a round until all that is allowed works.
    fn settle(&mut self, phase: &str, parties: &[Party]) {
        let round = Round { timeout: EARLY_ANSWER_TIMEOUT, ..Round::new(phase, &self.plan, parties) };
        let began = Instant::now();
        while began.elapsed() < SETTLE_TIMEOUT {
            if round.play(&mut self.report, |difference| difference != Difference::AllowedButClosed) {
                return;
            }
        }
        Round::new(phase, &self.plan, parties).check(&mut self.report);
    }

    /// Adds a step of a build, `debug` beside a container, and `debug` in place of a stopped one.
    fn with_build_and_debug(&mut self) {
        let manager = self.world.manager();
        let containers = self.world.planned_parties(&self.plan).iter().filter_map(Party::service).count();
        let running = pick(&mut self.random, &self.plan.services);
        let others = self.plan.services.iter().filter(|service| !service.is(&running) && service.node.is_some());
        let stopped = pick(&mut self.random, &others.cloned().collect::<Vec<_>>());
        manager.orch(&["-p", &stopped.stack, "stop", stopped.name]).ok();

        let step = Service::build();
        manager.write(
            "build/Dockerfile",
            &format!("FROM busybox\nRUN {LABEL_VARIABLE}={} sleep infinity\n", step.label()),
        );
        let variable = format!("{DEBUG_VARIABLE}=1");
        let debug = |service: &Service| {
            manager.start(&["-p", &service.stack, "debug", "-T", "-e", &variable, service.name, "sleep", "3600"])
        };
        let commands = [manager.start(&["image", "build", "build"]), debug(&running), debug(&stopped)];

        // The step and both commands are new. A stand-in takes the place of the stopped container, but need not get its visitors.
        let services = [&self.plan.services[..], &[step]].concat();
        self.world.wait_for_parties(&services, containers + 3);
        // The host may have got the build's network after that look at it.
        let mut parties = self.world.parties(&services);
        find_virtual_addresses(&mut parties, &self.plan);
        let is_stopped = |place: usize| parties[place].service().is_some_and(|service| service.is(&stopped));
        let is_due = |attempt: &Attempt| {
            matches!(attempt.target, Target::Neighbour | Target::LocalContainer)
                || !attempt.servers.iter().any(|(server, _)| is_stopped(*server))
        };
        Round { is_due: &is_due, ..Round::new("with a build and debug", &self.plan, &parties) }.check(&mut self.report);

        drop(commands);
        self.world.wait_for_parties(&services, containers - 1);
        manager.orch(&["-p", &stopped.stack, "start", stopped.name]).ok();
        self.settle("after a stop and a start", &self.world.planned_parties(&self.plan));
    }

    fn restart_agent(&mut self) {
        let node = self.plan.draw_node(&mut self.random);
        let host = self.world.hosts.host(node.into());
        let parties = self.world.planned_parties(&self.plan);
        // The agent relays the published ports of ::1.
        let is_due = |attempt: &Attempt| {
            let is_relayed = attempt.to.is_ipv6() && attempt.target == Target::Loopback;
            !is_relayed || parties[attempt.from].node != node
        };
        let round = Round { is_due: &is_due, ..Round::new("while an agent restarts", &self.plan, &parties) };

        // On a slow machine the leader may give up on a worker meanwhile, and then takes its containers out of service.
        let mut check = || {
            let is_lost = LazyCell::new(|| node > 1 && self.world.has_lost_a_node());
            round.play(&mut self.report, |difference| difference != Difference::AllowedButClosed || !*is_lost);
        };

        if one_in(&mut self.random, 2) {
            host.kill_agent();
        } else {
            host.stop_agent();
        }
        check();

        std::thread::scope(|scope| {
            let start = scope.spawn(|| host.start_agent());
            check();
            while !start.is_finished() {
                check();
            }
        });
        self.settle("after a restart of an agent", &parties);
    }

    /// Each new container becomes healthy only after a round, so the rounds see every step of the update.
    fn update(&mut self) {
        let updated = self.plan.updated(&mut self.random);
        let former = std::mem::replace(&mut self.plan, updated);
        let services = [&former.services[..], &self.plan.services].concat();
        let changed: Vec<&Service> = self.plan.services.iter().filter(|service| service.version > 1).collect();

        let mut up = self.world.start_up(&self.plan, STACKS[1]);
        until(WAIT_TIMEOUT.saturating_mul(4), "the update ends", || {
            let mut parties = self.world.parties(&services);
            find_virtual_addresses(&mut parties, &self.plan);
            let is_changed = |place: usize| {
                parties[place].service().is_some_and(|own| changed.iter().any(|service| service.is(own)))
            };
            let is_due = |attempt: &Attempt| {
                let mut ends = attempt.servers.iter().map(|(server, _)| *server).chain([attempt.from]);
                !attempt.servers.is_empty() && !ends.any(is_changed)
            };
            let round = Round::new("during an update", &self.plan, &parties);
            Round { former: attempt::all(&former, &parties), is_due: &is_due, ..round }.check(&mut self.report);

            for party in parties.iter().filter(|party| party.service().is_some_and(|service| service.version > 1)) {
                // If the process was a health check, the next round finds another one.
                let _ = std::fs::write(party.process.join("root").join(stack_file::READY_FILE), "");
            }
            up.ended()
        });
        up.exits_within(WAIT_TIMEOUT).ok();
        self.settle("after an update", &self.world.planned_parties(&self.plan));
    }

    /// Forbidden connections wake no container, and allowed ones do.
    fn sleep(&mut self) {
        // A sleeping container keeps its namespace, but has no process by which to find it.
        let parties = self.world.planned_parties(&self.plan);
        self.plan = self.plan.with_sleepers(&mut self.random);
        for stack in STACKS {
            self.world.start_up(&self.plan, stack).exits_within(WAIT_TIMEOUT).ok();
        }
        let sleepers: Vec<Service> = self.plan.services.iter().filter(|service| service.sleeps).cloned().collect();
        self.world.wait_for_parties(&sleepers, 0);

        let starts = || {
            let logs =
                sleepers.iter().map(|service| self.world.manager().orch(&["-p", &service.stack, "logs", service.name]));
            logs.map(|logs| logs.ok().stdout.matches(stack_file::STARTED).count()).sum::<usize>()
        };
        let before = starts();
        let mut forbidden = Round::new("while services sleep", &self.plan, &parties);
        forbidden.attempts.retain(|attempt| !attempt.is_allowed());
        forbidden.check(&mut self.report);
        if starts() != before {
            let labels: Vec<String> = sleepers.iter().map(Service::label).collect();
            self.report.add_finding("a forbidden connection has woken a container".to_owned(), labels.join(" or "));
        }

        Round::new("while services wake", &self.plan, &parties).check(&mut self.report);
        until(WAIT_TIMEOUT, "the containers have woken", || starts() > before);
    }
}
