//! Decides from the rules of other programs what happens to real clients, where a probe cannot show it.
//!
//! A firewall that admits some addresses, or another interface, restricts a path and does not break it. And a host without peers cannot
//! send a packet to its own uplink, so only the rules say whether clients get in.

use std::net::IpAddr;

use super::hop::{Cause, Chain, Hop, Note};
use super::plan::{Entrance, OUTSIDE};
use super::trace::Course;
use crate::host::Host;
use crate::kernel::netlink::NetlinkError;
use crate::kernel::nft::forecast::{Firewall, Link, Syn};
use crate::kernel::nft::{Family, hook};
use crate::kernel::sysctl;
use crate::model::name::{is_orch_link, is_orch_table};

/// What happens to the clients of an [`Entrance`].
#[derive(Debug)]
pub(super) enum Access {
    Open,
    Limited(Note),
    Broken(Cause),
}

pub(super) fn link(index: u32) -> Link {
    let name = nix::net::if_::if_indextoname(index);
    (index, name.map_or_else(|_| format!("interface {index}"), |name| name.to_string_lossy().into_owned()))
}

/// The interface of the host's way out.
pub(super) fn uplink(host: &Host) -> Option<Link> {
    host.links().route_to(OUTSIDE[0]).map(link)
}

/// The setting by which the host refuses to forward what arrives on an interface.
pub(super) fn closed_forwarding((_, link): &Link) -> Option<Cause> {
    let name = format!("net.ipv4.conf.{}.forwarding", sysctl::interface(link));
    (sysctl::read(&name)? == "0").then(|| Cause::Setting { name, value: "0".to_owned() })
}

/// The same packet on each other interface where clients may arrive.
fn on_other_links(host: &Host, syn: &Syn) -> Result<Vec<Syn>, NetlinkError> {
    let mut others = Vec::new();
    let addresses = host.links().addresses()?;
    for (index, prefix) in addresses {
        let is_usable = matches!(prefix.address, IpAddr::V4(address) if !address.is_loopback());
        if !is_usable || syn.input.as_ref().is_none_or(|input| input.0 == index) {
            continue;
        }
        let other = link(index);
        if other.1 != "lo" && !is_orch_link(&other.1) {
            others.push(Syn { input: Some(other), ..syn.clone() });
        }
    }
    Ok(others)
}

fn family_name(family: Family) -> &'static str {
    if family == Family::Inet { "inet" } else { "ip" }
}

/// Whether the firewall that has dropped a probe admits packets that differ only in the far end's address, or in their interface.
pub(super) fn admits_others(
    host: &Host,
    firewall: &mut Firewall,
    (hop, course): (Hop, &Course),
    cause: &Cause,
) -> Result<bool, NetlinkError> {
    if !matches!(hop, Hop::WayOut | Hop::Port | Hop::Mesh | Hop::Ingress) {
        return Ok(false);
    }
    let is_outgoing = hop == Hop::WayOut;
    if let Cause::Hook { has_legacy_rules: true, .. } = cause {
        let rules = crate::host::foreign::iptables_legacy_rules().unwrap_or_default();
        return Ok(tests_addresses(&rules, is_outgoing));
    }
    let Some(entry) = course.entry.as_ref().filter(|_| course.drop.is_some()) else { return Ok(false) };
    firewall.refresh(host.table().socket())?;
    let Some(base) = firewall.bases().into_iter().find(|(family, base)| {
        (family_name(*family), &base.table, &base.name) == (entry.chain.family, &entry.chain.table, &entry.chain.name)
    }) else {
        return Ok(false);
    };
    let syn = Syn {
        is_outgoing,
        input: entry.input.map(link),
        output: entry.output.map(link),
        port: Some(entry.destination.port()),
        original_port: Some(course.first.destination.port()),
        is_translated: entry.destination != course.first.destination,
    };
    let forecast = firewall.forecast(host.table().socket(), &base, &syn)?;
    // An answer meets other rules than a request.
    if forecast.may_pass || !course.is_request() {
        return Ok(forecast.tests_address && course.is_request());
    }
    if matches!(hop, Hop::Port | Hop::Ingress) {
        for other in on_other_links(host, &syn)? {
            if firewall.forecast(host.table().socket(), &base, &other)?.may_pass {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Whether a rule in the format of `iptables-save` tests the far end's address. No trace says which rule of iptables-legacy has matched.
fn tests_addresses(rules: &str, is_outgoing: bool) -> bool {
    let tests = if is_outgoing { ["-d", "--dst-range", "--match-set"] } else { ["-s", "--src-range", "--match-set"] };
    let mut is_nat = false;
    for line in rules.lines() {
        if let Some(table) = line.strip_prefix('*') {
            is_nat = table == "nat";
        }
        if !is_nat && line.split(' ').any(|word| tests.contains(&word)) {
            return true;
        }
    }
    false
}

/// What the host does with a client that arrives on its uplink. `bridge`: that of the port's container.
pub(super) fn access(
    host: &Host,
    firewall: &mut Firewall,
    entrance: &Entrance,
    (uplink, bridge): (&Link, Option<u32>),
) -> Result<Access, NetlinkError> {
    if let Some(cause) = bridge.and_then(|_| closed_forwarding(uplink)) {
        return Ok(Access::Broken(cause));
    }
    let syn = Syn {
        is_outgoing: false,
        input: Some(uplink.clone()),
        output: bridge.map(link),
        port: Some(entrance.container.map_or(entrance.port, |container| container.port())),
        original_port: Some(entrance.port),
        is_translated: bridge.is_some(),
    };
    let Some(cause) = certain_drop(host, firewall, &syn)? else { return Ok(Access::Open) };
    // A route needs its port. But a rule that closes only some published ports does so on purpose.
    let any_port = Syn { port: None, original_port: None, ..syn.clone() };
    if entrance.hop == Hop::Port && certain_drop(host, firewall, &any_port)?.is_none() {
        return Ok(Access::Limited(Note::Closed(entrance.port, cause)));
    }
    for other in on_other_links(host, &syn)? {
        if certain_drop(host, firewall, &other)?.is_none() {
            return Ok(Access::Limited(Note::Restricted(cause)));
        }
    }
    Ok(Access::Broken(cause))
}

/// Whether clients outside reach a published port that the host's firewall would refuse to a program of the host.
pub(super) fn bypasses_firewall(
    host: &Host,
    firewall: &mut Firewall,
    entrance: &Entrance,
    (uplink, bridge): (&Link, Option<u32>),
) -> Result<bool, NetlinkError> {
    let of_host = Entrance { hop: Hop::Ingress, container: None, ..*entrance };
    if matches!(access(host, firewall, &of_host, (uplink, None))?, Access::Open) {
        return Ok(false);
    }
    Ok(matches!(access(host, firewall, entrance, (uplink, bridge))?, Access::Open))
}

/// The rule or policy that drops a packet from outside, whatever its source.
fn certain_drop(host: &Host, firewall: &mut Firewall, syn: &Syn) -> Result<Option<Cause>, NetlinkError> {
    firewall.refresh(host.table().socket())?;
    // A chain of prerouting may run before or after NAT.
    let port = syn.port.filter(|_| syn.port == syn.original_port);
    let arriving = Syn { output: None, port, ..syn.clone() };
    let last_hook = if syn.output.is_some() { hook::FORWARD } else { hook::INPUT };
    let mut cause = None;
    for (number, syn) in [(hook::PREROUTING, &arriving), (last_hook, syn)] {
        for base in firewall.bases() {
            if base.1.hook != Some(number) || is_orch_table(&base.1.table) {
                continue;
            }
            let forecast = firewall.forecast(host.table().socket(), &base, syn)?;
            if forecast.may_untrack {
                return Ok(None);
            }
            if let Some((name, handle)) = forecast.drop.filter(|_| !forecast.may_pass && cause.is_none()) {
                let chain = Chain { family: family_name(base.0), table: base.1.table, name };
                cause = Some(match handle {
                    Some(handle) => Cause::Rule { chain, handle },
                    None => Cause::Policy(chain),
                });
            }
        }
    }
    Ok(cause)
}
