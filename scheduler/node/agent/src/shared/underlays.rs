//! The results of probing the network paths to other nodes.
//!
//! [`Underlays`] is pure: it decides which path is probed next and which failures are reported. A failure is reported after two equal
//! verdicts in a row, since the other node may still be creating its tunnel. Nodes that do not answer at all are not reported here.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use orch_netd::{Underlay, UnderlayVerdict};
use orch_spec::id::NodeId;

/// Delay before the first probe: a node that has joined needs time to create its tunnels.
const FIRST_PROBE_DELAY: Duration = Duration::from_secs(3);
/// Delay before a failure is confirmed by a second probe.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(5);
/// Between probes of a path that is known to fail, or to a node that does not answer.
const FAILING_PATH_INTERVAL: Duration = Duration::from_secs(15);
/// Between probes of a working path: each costs three packets.
const WORKING_PATH_INTERVAL: Duration = Duration::from_secs(600);

/// A path to another node: own address, other address.
pub(crate) type Path = (IpAddr, IpAddr);

#[derive(Debug)]
struct ProbedPath {
    path: Path,
    due: Instant,
    last: Option<UnderlayVerdict>,
    /// The failure to report.
    confirmed: Option<UnderlayVerdict>,
    was_probed: bool,
}

/// Probe results of the paths to other nodes.
#[derive(Debug, Default)]
pub(crate) struct Underlays {
    paths: BTreeMap<NodeId, ProbedPath>,
    /// This host's address if its network card computes wrong checksums inside tunnels, so that the kernel computes them.
    pub(crate) software_checksums: Option<IpAddr>,
    reported: Option<BTreeMap<NodeId, String>>,
}

impl Underlays {
    /// Starts from the configuration that the previous agent has applied to netd.
    pub(crate) fn new(applied: Option<Underlay>) -> Self {
        let address = applied.filter(|underlay| underlay.own_checksums).map(|underlay| underlay.address);
        Self { software_checksums: address, ..Self::default() }
    }

    /// Updates the set of paths.
    pub(crate) fn set_paths(&mut self, paths: &BTreeMap<NodeId, Path>, now: Instant) {
        self.paths.retain(|node, known| paths.get(node) == Some(&known.path));
        for (node, path) in paths {
            let new = ProbedPath {
                path: *path,
                due: now + FIRST_PROBE_DELAY,
                last: None,
                confirmed: None,
                was_probed: false,
            };
            self.paths.entry(node.clone()).or_insert(new);
        }
    }

    /// Makes the probe of a working path due, because packets of containers to that address got lost.
    pub(crate) fn suspect(&mut self, peer: IpAddr, now: Instant) {
        for known in self.paths.values_mut().filter(|known| known.path.1 == peer) {
            known.due = known.due.min(now + FIRST_PROBE_DELAY);
        }
    }

    /// The path to probe now, or when the next probe is due.
    pub(crate) fn next(&self, now: Instant) -> Result<(NodeId, Path), Option<Instant>> {
        match self.paths.iter().min_by_key(|(_, known)| known.due) {
            Some((node, next)) if next.due <= now => Ok((node.clone(), next.path)),
            next => Err(next.map(|(_, next)| next.due)),
        }
    }

    /// Stores the verdict of a probe; `None` if the probe failed. Returns whether the kernel must compute checksums from now on.
    pub(crate) fn store(&mut self, node: &NodeId, path: Path, verdict: Option<UnderlayVerdict>, now: Instant) -> bool {
        let Some(probed) = self.paths.get_mut(node).filter(|known| known.path == path) else { return false };

        probed.was_probed = true;
        let is_confirmed = verdict.is_some() && kind(probed.last) == kind(verdict);
        probed.last = verdict;
        probed.due = now;

        match verdict {
            Some(UnderlayVerdict::Carries { .. }) => {
                probed.confirmed = None;
                probed.due += WORKING_PATH_INTERVAL;
            }
            None | Some(UnderlayVerdict::Unreachable) => {
                probed.confirmed = None;
                probed.due += FAILING_PATH_INTERVAL;
            }
            Some(_) if !is_confirmed => probed.due += CONFIRMATION_DELAY,
            Some(UnderlayVerdict::Checksums) if self.software_checksums != Some(path.0) => {
                self.software_checksums = Some(path.0);
                probed.last = None;
                probed.due += CONFIRMATION_DELAY;
                return true;
            }
            Some(_) => {
                probed.confirmed = verdict;
                probed.due += FAILING_PATH_INTERVAL;
            }
        }
        false
    }

    /// The failures by node, and the ports that `own` does not publish, if they differ from the last report. Until every path was probed
    /// once, the previous agent's report is valid unless the ports have changed.
    pub(crate) fn changed_report(
        &mut self,
        own: &NodeId,
        unpublished: Option<String>,
    ) -> Option<BTreeMap<NodeId, String>> {
        let reported = self.reported.as_ref().and_then(|reported| reported.get(own));
        let is_probed = self.paths.values().all(|known| known.was_probed);
        let has_paths = !self.paths.is_empty() || self.reported.is_some();
        if reported == unpublished.as_ref() && !(is_probed && has_paths) {
            return None;
        }

        let mut all: BTreeMap<NodeId, String> = BTreeMap::new();
        for (node, known) in &self.paths {
            all.extend(known.confirmed.map(|verdict| (node.clone(), verdict.to_string())));
        }
        all.extend(unpublished.map(|ports| (own.clone(), ports)));

        if self.reported.as_ref() == Some(&all) {
            return None;
        }
        self.reported = Some(all.clone());
        Some(all)
    }
}

/// The kind of a verdict, without its figures.
fn kind(verdict: Option<UnderlayVerdict>) -> Option<std::mem::Discriminant<UnderlayVerdict>> {
    verdict.map(|verdict| std::mem::discriminant(&verdict))
}

/// Says that the kernel computes the checksums of the card with this address.
pub(crate) fn describe_software_checksums(address: IpAddr) -> String {
    format!(
        "network card {} computes wrong checksums inside tunnels; the kernel computes them, which is slower",
        card(address)
    )
}

/// The interface that has an address, with the name of its driver if it has one.
fn card(address: IpAddr) -> String {
    let name = nix::ifaddrs::getifaddrs().ok().and_then(|mut all| {
        all.find(|link| link.address.as_ref().is_some_and(|found| is_address(found, address)))
            .map(|link| link.interface_name)
    });
    let Some(name) = name else { return format!("the card of {address}") };
    let driver = std::fs::read_link(format!("/sys/class/net/{name}/device/driver")).ok();
    match driver.as_deref().and_then(|path| path.file_name()) {
        Some(driver) => format!("{name} ({})", driver.to_string_lossy()),
        None => name,
    }
}

fn is_address(found: &nix::sys::socket::SockaddrStorage, address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => found.as_sockaddr_in().is_some_and(|found| found.ip() == v4),
        IpAddr::V6(v6) => found.as_sockaddr_in6().is_some_and(|found| found.ip() == v6),
    }
}

#[cfg(test)]
mod tests {
    use UnderlayVerdict::{Carries, Checksums, Filtered, TooSmall, Unreachable};

    use super::*;

    const HERE: [u8; 4] = [127, 0, 0, 1];

    fn path(last: u8) -> Path {
        (HERE.into(), [192, 0, 2, last].into())
    }

    /// Runs the expected probes with the given verdicts, and returns the report.
    fn reports(
        underlays: &mut Underlays,
        paths: &BTreeMap<NodeId, Path>,
        now: &mut Instant,
        verdicts: &[(&str, UnderlayVerdict)],
    ) -> Vec<String> {
        underlays.set_paths(paths, *now);
        for (expected, verdict) in verdicts {
            let (node, path) = loop {
                match underlays.next(*now) {
                    Ok(found) => break found,
                    Err(due) => *now = due.expect("there are paths"),
                }
            };
            assert_eq!(node.0, *expected);
            underlays.store(&node, path, Some(*verdict), *now);
        }
        let report = underlays.changed_report(&"a".into(), None).unwrap_or_default();
        report.into_iter().map(|(node, why)| format!("{}: {why}", node.0)).collect()
    }

    #[test]
    fn network_failure_is_reported_after_two_equal_verdicts() {
        let (mut underlays, mut now) = (Underlays::default(), Instant::now());
        let both = BTreeMap::from([("b".into(), path(2)), ("c".into(), path(3))]);
        let mut reports = |verdicts: &[(&str, UnderlayVerdict)]| reports(&mut underlays, &both, &mut now, verdicts);
        let (works, filtered) = (Carries { mtu: 1450 }, Filtered { port: 14_789 });
        assert_eq!(reports(&[("b", filtered)]), [""; 0], "c was not probed yet");
        assert_eq!(reports(&[("c", Unreachable)]), [""; 0]);
        let failing = reports(&[("b", filtered)]);
        assert!(
            failing.len() == 1 && failing[0].starts_with("b: the node answers, but not through a tunnel"),
            "{failing:?}"
        );
        assert_eq!(reports(&[("c", works), ("b", works)]), [""; 0]);
        // Verdicts with different figures confirm each other.
        let small = |fits| TooSmall { mtu: 1450, fits, overhead: 50 };
        let failing = reports(&[("c", small(1300)), ("b", works), ("c", small(1290))]);
        assert!(failing.len() == 1 && failing[0].starts_with("c: packets of 1290 bytes pass"), "{failing:?}");
    }

    #[test]
    fn report_is_cleared_when_the_path_works_or_the_node_leaves() {
        let (mut underlays, mut now) = (Underlays::default(), Instant::now());
        let one = BTreeMap::from([("b".into(), path(2))]);
        let filtered = Filtered { port: 14_789 };
        for verdict in [Carries { mtu: 1450 }, filtered] {
            reports(&mut underlays, &one, &mut now, &[("b", filtered), ("b", filtered)]);
            assert_eq!(underlays.changed_report(&"a".into(), None), None, "reported already");
            reports(&mut underlays, &one, &mut now, &[("b", verdict)]);
        }
        underlays.reported = Some(BTreeMap::from([("b".into(), "it failed".to_owned())]));
        underlays.set_paths(&BTreeMap::new(), now);
        assert_eq!(underlays.changed_report(&"a".into(), None), Some(BTreeMap::new()));
    }

    #[test]
    fn ports_in_use_are_reported_before_all_paths_were_probed() {
        let (mut underlays, mut now) = (Underlays::default(), Instant::now());
        let both = BTreeMap::from([("b".into(), path(2)), ("c".into(), path(3))]);
        assert_eq!(reports(&mut underlays, &both, &mut now, &[("b", Carries { mtu: 1450 })]), [""; 0]);
        let own: NodeId = "a".into();
        let ports = || Some("port 80/tcp is in use".to_owned());
        let expected = BTreeMap::from([(own.clone(), "port 80/tcp is in use".to_owned())]);
        assert_eq!(underlays.changed_report(&own, ports()), Some(expected));
        assert_eq!(underlays.changed_report(&own, ports()), None, "reported already");
        assert_eq!(underlays.changed_report(&own, None), Some(BTreeMap::new()), "the port is free again");
    }

    #[test]
    fn kernel_computes_checksums_that_the_network_card_gets_wrong() {
        let (mut underlays, mut now) = (Underlays::default(), Instant::now());
        let one = BTreeMap::from([("b".into(), path(2))]);
        reports(&mut underlays, &one, &mut now, &[("b", Checksums), ("b", Checksums)]);
        assert_eq!(underlays.software_checksums, Some(HERE.into()));
        reports(&mut underlays, &one, &mut now, &[("b", Carries { mtu: 1450 })]);
        assert_eq!(underlays.reported, Some(BTreeMap::new()), "the packets arrive now");
        let slower =
            "network card lo computes wrong checksums inside tunnels; the kernel computes them, which is slower";
        assert_eq!(describe_software_checksums(HERE.into()), slower);
        // The next agent keeps the setting.
        let underlay = Underlay { address: HERE.into(), port: 14_789, own_checksums: true, translated: None };
        assert_eq!(Underlays::new(Some(underlay)).software_checksums, Some(HERE.into()));
    }
}
