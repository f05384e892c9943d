//! Real hosts that run a plan, with a machine outside for each.

use super::party::{Party, Role, add_containers};
use super::plan::{COPY, Plan, SHARED, STACKS, Service, addresses, outside_port};
use super::stack_file;
use crate::cluster::Hosts;
use crate::host::{Host, Running};
use crate::machine::{Machine, Place};
use crate::wait::{WAIT_TIMEOUT, eventually, print_note};

/// A flow outlives the port that admitted it. So a client that draws the source port of an earlier round would not make a new connection,
/// unless hosts forget idle flows within seconds.
const FORGET_DATAGRAMS: &str = "echo 3 | tee /proc/sys/net/netfilter/nf_conntrack_udp_timeout*";

#[derive(Debug)]
pub(super) struct World {
    pub(super) hosts: Hosts,
    outside: Vec<Machine>,
}

impl World {
    /// Creates the machines, and deploys the stacks and the copy.
    pub(super) fn new(plan: &Plan) -> Self {
        let hosts = Hosts::new(plan.nodes);
        let mut outside = Vec::new();
        for (node, host) in (1..).zip(&hosts.hosts) {
            host.sh(Place::Host, &add_ipv6(node));
            host.sh(Place::Host, "ip -6 route add default via fd00:1ab::2");
            outside.push(outside_machine(&hosts, node));
        }

        let world = Self { hosts, outside };
        if plan.nodes > 1 {
            world.form_cluster(plan);
        }
        world.hosts.load("busybox");

        let mut create = vec!["network", "create", SHARED];
        create.extend(plan.shared.has_ipv6.then_some("--ipv6"));
        create.extend((plan.nodes > 1).then_some("--driver=overlay"));
        world.manager().orch(&create).ok();

        for stack in STACKS {
            world.start_up(plan, stack).exits_within(WAIT_TIMEOUT).ok();
        }
        world.manager().orch(&["-f", &file(STACKS[0]), "--copy", COPY, "up", "-d", "--wait"]).ok();

        for host in &world.hosts.hosts {
            host.sh(Place::Host, FORGET_DATAGRAMS);
        }
        world
    }

    fn form_cluster(&self, plan: &Plan) {
        let (address, encryption) = (addresses(1)[0].to_string(), if plan.is_encrypted { "on" } else { "off" });
        print_note(&format!("{} nodes, encryption {encryption}", plan.nodes));
        self.manager().orch(&["cluster", "init", "--advertise-addr", &address, "--encryption", encryption]).ok();

        let token = self.hosts.token(&["worker"]);
        for number in 2..=self.hosts.hosts.len() {
            self.hosts.join(number, &token).ok();
        }
        self.hosts.wait_for_nodes(1);
    }

    pub(super) fn manager(&self) -> &Host {
        self.hosts.host(1)
    }

    /// Starts `up` for one stack of a plan.
    pub(super) fn start_up(&self, plan: &Plan, stack: &str) -> Running<'_> {
        let text = stack_file::text(plan, stack);
        print_note(&text);
        self.manager().write(&file(stack), &text);
        self.manager().start(&["-f", &file(stack), "up", "-d", "--wait"])
    }

    /// The machines, and the containers of these services that run now.
    pub(super) fn parties(&self, services: &[Service]) -> Vec<Party> {
        let mut parties = Vec::new();
        for (node, (host, outside)) in (1..).zip(self.hosts.hosts.iter().zip(&self.outside)) {
            parties.push(Party::of_machine(format!("host{node}"), Role::Host, node, host));
            parties.push(Party::of_machine(format!("outside{node}"), Role::Outside, node, outside));
            add_containers(&mut parties, host, node, services);
        }
        parties
    }

    /// Waits until the containers of a plan run, and no others.
    pub(super) fn planned_parties(&self, plan: &Plan) -> Vec<Party> {
        let replicas = |service: &Service| (1..=plan.nodes).filter(|node| service.runs_on(*node)).count();
        let mut parties = self.wait_for_parties(&plan.services, plan.services.iter().map(replicas).sum());
        find_virtual_addresses(&mut parties, plan);
        parties
    }

    /// Whether the leader has ever given up on a node.
    pub(super) fn has_lost_a_node(&self) -> bool {
        let events = self.manager().orch(&["events", "--no-follow", "--since-index", "0", "--json"]).ok().json_lines();
        events.iter().any(|event| event["kind"] == "node" && event["action"] == "down")
    }

    /// Waits until these services have this many containers and commands of `debug`.
    pub(super) fn wait_for_parties(&self, services: &[Service], count: usize) -> Vec<Party> {
        eventually(WAIT_TIMEOUT, &format!("{count} containers run"), || {
            let parties = self.parties(services);
            let names: Vec<&str> =
                parties.iter().filter(|party| party.service().is_some()).map(|party| party.name.as_str()).collect();
            if names.len() == count { Ok(parties) } else { Err(names.join(", ")) }
        })
    }
}

/// Only a cluster has such addresses.
pub(super) fn find_virtual_addresses(parties: &mut [Party], plan: &Plan) {
    if plan.nodes > 1 {
        parties.iter_mut().for_each(|party| party.find_virtual_addresses(&plan.services));
    }
}

fn file(stack: &str) -> String {
    format!("{stack}.yaml")
}

fn add_ipv6(port: u8) -> String {
    format!("ip address add {}/64 dev eth0 nodad", addresses(port)[1])
}

/// A machine that sends the packets for all other subnets to a node, even those for 127.0.0.0/8.
fn outside_machine(hosts: &Hosts, node: u8) -> Machine {
    let machine = Machine::new().expect("a machine can be created");
    hosts.segment.plug(&machine, outside_port(node)).expect("the machine can be plugged in");

    let [ipv4, ipv6] = addresses(node);
    let script = format!(
        "{}
        ip -4 address flush dev lo
        echo 1 >/proc/sys/net/ipv4/conf/eth0/route_localnet
        ip route replace default via {ipv4}
        ip -6 route add default via {ipv6}",
        add_ipv6(outside_port(node))
    );
    machine.run(Place::Host, "sh", &["-ec", &script]).expect("the machine can be set up");
    machine
}
