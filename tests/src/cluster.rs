//! Several hosts: isolated machines on one switch.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use crate::host::Host;
use crate::machine::Place;
use crate::output::Output;
use crate::process::Identity;
use crate::segment::{Segment, address};
use crate::wait::{WAIT_TIMEOUT, eventually};

/// How often each response was received: a page, or the error.
pub type Answers = BTreeMap<Result<String, String>, usize>;

/// Hosts on one switch, numbered from 1.
#[derive(Debug)]
pub struct Hosts {
    /// The switch.
    pub segment: Segment,
    /// In the order of their numbers.
    pub hosts: Vec<Host>,
}

impl Hosts {
    /// Hosts that are in no cluster.
    ///
    /// # Panics
    /// When they cannot be created.
    #[must_use]
    #[track_caller]
    pub fn new(count: u8) -> Self {
        Self::with_program(count, None)
    }

    /// The same with another binary than the one under test.
    ///
    /// # Panics
    /// When they cannot be created.
    #[must_use]
    #[track_caller]
    pub fn with_program(count: u8, program: Option<&Path>) -> Self {
        let segment = Segment::new().expect("a switch can be created");
        let hosts = (1..=count).map(|port| {
            let host = Host::new();
            host.set_program(program);
            segment.plug(&host, port).expect("a host can be plugged in");
            host.start_agent();
            host
        });
        let hosts = hosts.collect();
        Self { segment, hosts }
    }

    /// A cluster: the first host initializes it, the others join with tokens of these roles.
    ///
    /// # Panics
    /// When it cannot be created.
    #[must_use]
    #[track_caller]
    pub fn cluster(roles: &[&str]) -> Self {
        let count = u8::try_from(roles.len()).expect("host numbers fit") + 1;
        let hosts = Self::new(count);
        hosts.init();
        for (place, role) in roles.iter().enumerate() {
            let token = hosts.token(&[role]);
            hosts.join(place + 2, &token).ok();
        }
        hosts
    }

    /// A cluster of `count` managers that all vote and agree on the leader.
    ///
    /// # Panics
    /// When that takes too long.
    #[must_use]
    #[track_caller]
    pub fn managers(count: usize) -> Self {
        let hosts = Self::cluster(&vec!["manager"; count - 1]);
        hosts.wait_for_voters();
        hosts
    }

    /// Waits until all hosts report the same leader and all of them vote: the number of voters is always odd, and a new manager votes only
    /// when it has caught up with the log.
    ///
    /// # Panics
    /// When that takes too long.
    #[track_caller]
    pub fn wait_for_voters(&self) {
        self.wait_for_voter_count(self.hosts.len());
    }

    /// [`Hosts::wait_for_voters`] for the first `count` hosts, when the others are no managers.
    ///
    /// # Panics
    /// When that takes too long.
    #[track_caller]
    pub fn wait_for_voter_count(&self, count: usize) {
        eventually(WAIT_TIMEOUT, "all managers vote and agree on the leader", || {
            // The agent of a promoted node restarts and does not answer for a moment.
            let info = |number: usize| self.host(number).orch(&["cluster", "info", "--format", "json"]);
            let answers =
                (1..=count).map(info).map(|answer| if answer.code == 0 { Ok(answer) } else { Err(answer.stderr) });
            let infos: Vec<Value> = answers.map(|answer| Ok(answer?.json())).collect::<Result<_, String>>()?;
            let agree = infos.iter().all(|info| {
                info["leader"] == infos[0]["leader"]
                    && info["leader"] != ""
                    && info["voters"].as_array().is_some_and(|voters| voters.len() == count)
            });
            if agree { Ok(()) } else { Err(format!("{infos:?}")) }
        });
    }

    /// A host by its number.
    #[must_use]
    pub fn host(&self, number: usize) -> &Host {
        &self.hosts[number - 1]
    }

    /// Loads an image on every host.
    ///
    /// # Panics
    /// When it cannot be loaded.
    #[track_caller]
    pub fn load(&self, name: &str) {
        self.hosts.iter().for_each(|host| host.load(name));
    }

    /// Runs `act` while the host `from` continuously requests the page that the first three hosts publish on port 8080, from each of them.
    /// Returns the result of `act` and the responses by host.
    ///
    /// # Panics
    /// When `act` panics.
    pub fn with_requests<T>(&self, from: usize, act: impl FnOnce() -> T) -> (T, Vec<Answers>) {
        self.with_requests_to([1, 2, 3], from, act)
    }

    /// The same with the hosts at these ports of the switch.
    ///
    /// # Panics
    /// When `act` panics.
    pub fn with_requests_to<T>(&self, ports: [u8; 3], from: usize, act: impl FnOnce() -> T) -> (T, Vec<Answers>) {
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let ask = |port: u8| {
                let done = &done;
                move || {
                    let mut answers = Answers::new();
                    while !done.load(Ordering::Relaxed) {
                        let page = self.host(from).page(Place::Host, address(port), 8080, "/");
                        *answers.entry(page).or_default() += 1;
                    }
                    answers
                }
            };
            let askers: Vec<_> = ports.into_iter().map(|port| scope.spawn(ask(port))).collect();
            // The clients must stop when `act` panics, or the scope would never end.
            let acted = std::panic::catch_unwind(std::panic::AssertUnwindSafe(act));
            done.store(true, Ordering::Relaxed);
            let answers = askers.into_iter().map(|asker| asker.join().expect("a client does not panic")).collect();
            (acted.unwrap_or_else(|panic| std::panic::resume_unwind(panic)), answers)
        })
    }

    /// Initializes a cluster on the first host.
    #[track_caller]
    pub fn init(&self) {
        self.host(1).orch(&["cluster", "init", "--advertise-addr", &address(1).to_string()]).ok();
    }

    /// A join token from the first host.
    #[must_use]
    #[track_caller]
    pub fn token(&self, arguments: &[&str]) -> String {
        let output = self.host(1).orch(&[&["-q", "cluster", "token"], arguments].concat()).ok();
        output.text().trim().to_owned()
    }

    /// Joins a host to the first one's cluster.
    #[must_use]
    #[track_caller]
    pub fn join(&self, number: usize, token: &str) -> Output {
        self.host(number).orch(&["cluster", "join", "--token", token, &address(1).to_string()])
    }

    /// What a host reports about itself and its cluster.
    #[must_use]
    #[track_caller]
    pub fn info(&self, number: usize) -> Value {
        self.host(number).orch(&["cluster", "info", "--format", "json"]).ok().json()
    }

    /// The cluster's members, as a host reports them.
    #[must_use]
    #[track_caller]
    pub fn nodes(&self, number: usize) -> Vec<Value> {
        self.host(number).orch(&["cluster", "ls", "--format", "json"]).ok().json_lines()
    }

    /// The node id of a host.
    #[must_use]
    #[track_caller]
    pub fn id(&self, number: usize) -> String {
        self.info(number)["node"].as_str().unwrap_or_default().to_owned()
    }

    /// The number of the leader's host, as the host `asked` reports it.
    ///
    /// # Panics
    /// When there is no leader within the timeout.
    #[must_use]
    #[track_caller]
    pub fn leader(&self, asked: usize) -> usize {
        eventually(WAIT_TIMEOUT, "there is a leader", || {
            let info = self.info(asked);
            let members = self.nodes(asked);
            let leads = members.iter().find(|member| member["node"] == info["leader"]);
            let address_of = |number: &u8| address(*number).to_string();
            let place = leads.and_then(|member| {
                let listens = member["address"].as_str()?;
                (1..=u8::MAX).find(|number| listens.starts_with(&format!("{}:", address_of(number))))
            });
            place.map(usize::from).ok_or_else(|| format!("{info} {members:?}"))
        })
    }

    /// One-way partition: packets from these hosts no longer reach this one; packets that it sends still arrive.
    #[track_caller]
    pub fn drop_incoming(&self, number: usize, from: &[usize]) {
        // Before connection tracking, so that packets of established connections are dropped as well.
        let mut rules =
            "add table inet cut\nadd chain inet cut in { type filter hook prerouting priority -450; }\n".to_owned();
        for other in from {
            let other = address(u8::try_from(*other).expect("host numbers fit"));
            writeln!(rules, "add rule inet cut in ip saddr {other} drop").expect("text can be written");
        }
        self.host(number).sh(Place::Host, &format!("nft -f - <<'end'\n{rules}end"));
    }

    /// Partitions two groups of hosts from each other, in both directions.
    #[track_caller]
    pub fn partition(&self, one: &[usize], other: &[usize]) {
        one.iter().for_each(|number| self.drop_incoming(*number, other));
        other.iter().for_each(|number| self.drop_incoming(*number, one));
    }

    /// Removes all partitions.
    #[track_caller]
    pub fn heal(&self) {
        for host in &self.hosts {
            host.sh(Place::Host, "nft delete table inet cut 2>/dev/null || true");
        }
    }

    /// The processes of all running containers of a host, by container name.
    #[must_use]
    #[track_caller]
    pub fn running(&self, number: usize) -> BTreeMap<String, Identity> {
        let host = self.host(number);
        let containers = host.orch(&["container", "ls", "--format", "json"]).ok().json_lines();
        let name = |container: &Value| container["name"].as_str().unwrap_or_default().to_owned();
        // A container that waits for its restart is listed too.
        let with_process = containers.iter().filter(|container| container["state"] != "restarting");
        with_process.map(|container| (name(container), host.process(container))).collect()
    }

    /// The states of all nodes as one host reports them, by host name: `ready`, `suspect` or `down`.
    #[must_use]
    #[track_caller]
    pub fn states(&self, asked: usize) -> BTreeMap<String, String> {
        let nodes = self.host(asked).orch(&["node", "ls", "--format", "json"]).ok().json_lines();
        let text = |node: &Value, key: &str| node[key].as_str().unwrap_or_default().to_owned();
        nodes.iter().map(|node| (text(node, "hostname"), text(node, "state"))).collect()
    }

    /// Waits until one host reports all hosts as ready.
    #[track_caller]
    pub fn wait_for_nodes(&self, asked: usize) {
        self.wait_for_node_count(asked, self.hosts.len());
    }

    /// Waits until one host reports exactly `count` nodes, all of them ready.
    ///
    /// # Panics
    /// When that takes too long.
    #[track_caller]
    pub fn wait_for_node_count(&self, asked: usize, count: usize) {
        eventually(WAIT_TIMEOUT, "all hosts are ready", || {
            let states = self.states(asked);
            let ready = states.len() == count && states.values().all(|state| state == "ready");
            if ready { Ok(()) } else { Err(format!("{states:?}")) }
        });
    }
}
