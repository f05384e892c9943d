//! Compares the packets with the model.

use std::collections::BTreeMap;
use std::fmt;

use super::attempt::Attempt;
use super::model::{Client, Target, allows};
use super::party::Party;
use super::plan::{Protocol, addresses, outside_port};
use super::probe::{Outcome, Trace};

/// How an attempt differs from the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Difference {
    /// A request has arrived where the model forbids it.
    ForbiddenButOpen,
    AllowedButClosed,
    /// The container behind a published port has not seen the address of a machine outside.
    AddressLost,
    /// A client must learn at once that it needs the other IP version.
    NotRefused,
}

/// Judges an attempt. `versions` has it once for each plan that may be in force. `is_due`: nothing excuses a closed way.
pub(super) fn difference(versions: &[&Attempt], trace: &Trace, is_due: bool, parties: &[Party]) -> Option<Difference> {
    let attempt = versions[0];
    let is_allowed = |server| versions.iter().any(|version| version.is_allowed() && version.servers.contains(server));
    if trace.arrivals.iter().any(|arrival| !is_allowed(&arrival.server)) {
        return Some(Difference::ForbiddenButOpen);
    }

    let is_answered = trace.arrivals.iter().any(|arrival| trace.outcome == Outcome::Answered(arrival.server.0));
    if is_due && attempt.is_allowed() && !is_answered {
        return Some(Difference::AllowedButClosed);
    }

    let own = addresses(outside_port(parties[attempt.from].node));
    match (attempt.client, attempt.target, attempt.protocol) {
        (Client::Outside, Target::Published, _)
            if trace.arrivals.iter().any(|arrival| !own.contains(&arrival.peer)) =>
        {
            Some(Difference::AddressLost)
        }
        (Client::Outside, Target::OtherVersion, Protocol::Tcp) if is_due && trace.outcome != Outcome::Refused => {
            Some(Difference::NotRefused)
        }
        _ => None,
    }
}

/// What a run has tried and found.
#[derive(Debug, Default)]
pub struct Report {
    /// The number of attempts for each pair of the model.
    pub tried: BTreeMap<(Client, Target), usize>,
    /// For each kind of difference: how often it has occurred, and the first case.
    findings: BTreeMap<String, (usize, String)>,
}

impl Report {
    /// Whether the packets have agreed with the model.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.findings.is_empty()
    }

    /// Two lines for each kind of difference, each after a line break.
    pub(super) fn findings(&self) -> String {
        self.findings.iter().map(|(kind, (count, case))| format!("\n{count} times {kind}\n    {case}")).collect()
    }

    pub(super) fn add_finding(&mut self, kind: String, case: String) {
        self.findings.entry(kind).or_insert((0, case)).0 += 1;
    }

    pub(super) fn add_difference(
        &mut self,
        phase: &str,
        difference: Difference,
        attempt: &Attempt,
        trace: &Trace,
        parties: &[Party],
    ) {
        let Attempt { from, to, protocol, client, target, .. } = attempt;
        let version = if to.is_ipv4() { 4 } else { 6 };
        let kind = format!("{difference:?}: {client:?} to {target:?}, {protocol:?} on IPv{version}");

        let site = attempt.site.as_deref().unwrap_or_default();
        let mut case = format!("{phase}: {} to {to} {site}: {:?}", parties[*from].name, trace.outcome);
        if let Some(arrival) = trace.arrivals.first() {
            let (server, port) = arrival.server;
            case += &format!("; port {port} of {} has seen {}", parties[server].name, arrival.peer);
        } else if let Some((server, _)) = attempt.servers.first() {
            case += &format!("; meant for {}", parties[*server].name);
        }
        self.add_finding(kind, case);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: usize = self.tried.values().sum();
        let allowed = self.tried.iter().filter(|((client, target), _)| allows(*client, *target));
        let allowed: usize = allowed.map(|(_, count)| count).sum();
        write!(f, "{all} connections, {allowed} of them allowed{}", self.findings())
    }
}
