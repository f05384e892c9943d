//! `x-replicate`: a volume has a replica on another node, which takes over when its own node is lost.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::model::{Data, VolumeSpec};
use crate::node::{Node, Value};
use crate::problem::{Problem, Report};
use crate::snapshot::milliseconds;
use crate::{bind, code, lease};

/// The key of a volume.
pub const KEY: &str = "x-replicate";
/// The shortest interval, milliseconds: each one pauses the containers and writes a log entry.
const MIN_INTERVAL_MS: u64 = 2_000;
/// What a failover may lose without a person's consent, milliseconds.
const DEFAULT_MAX_LOSS_MS: u64 = 300_000;
/// A smaller `max_loss` would refuse the failover after one late transfer.
const MIN_LOSS_INTERVALS: u64 = 3;
const EXAMPLE: &str = "write `x-replicate: 10s` or `x-replicate: {every: 10s, max_loss: 5m}`";

/// How a volume is replicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    /// The interval, milliseconds.
    pub every_ms: u64,
    /// With a greater loss, its services wait for a person; milliseconds.
    pub max_loss_ms: u64,
}

impl Replication {
    fn parse(value: &Data) -> Result<Option<Self>, String> {
        let (every, max_loss) = match value {
            Data::Bool(false) => return Ok(None),
            Data::Map(map) => {
                if let Some(key) = map.keys().find(|key| !matches!(key.as_str(), "every" | "max_loss")) {
                    return Err(format!("the keys are `every` and `max_loss`, not `{key}`"));
                }
                (map.get("every").ok_or("`every` is missing")?, map.get("max_loss"))
            }
            every => (every, None),
        };
        let every_ms =
            milliseconds(every).filter(|ms| *ms >= MIN_INTERVAL_MS).ok_or("the interval is a time from `2s`")?;
        let least = every_ms.saturating_mul(MIN_LOSS_INTERVALS);
        let max_loss_ms = match max_loss {
            None => DEFAULT_MAX_LOSS_MS.max(least),
            Some(time) => milliseconds(time)
                .filter(|ms| *ms >= least)
                .ok_or("`max_loss` is a time of at least three intervals")?,
        };
        Ok(Some(Self { every_ms, max_loss_ms }))
    }

    /// The value of the key that stands for it.
    pub fn to_data(self) -> Data {
        let time = |key: &str, ms| (key.to_owned(), Data::Text(format!("{ms}ms")));
        Data::Map([time("every", self.every_ms), time("max_loss", self.max_loss_ms)].into())
    }
}

impl VolumeSpec {
    /// How it is replicated; `None` = it is not.
    pub fn replication(&self) -> Option<Replication> {
        // The loader has reported a wrong value.
        Replication::parse(self.extensions.get(KEY)?).ok().flatten()
    }
}

/// Checks the key of all volumes, and gives their services a lease: a failover must not start a second writer.
pub(crate) fn apply(report: &mut Report, tree: &mut Node) {
    let mut replicated = BTreeSet::new();
    let mut local = BTreeSet::new();
    for (key, entry) in tree.get("volumes").into_iter().flat_map(Node::entries) {
        let has_options = entry.node.get("driver_opts").is_some_and(|options| options.entries().next().is_some());
        if !has_options {
            local.insert(key.to_string());
        }
        let Some(node) = entry.node.get(KEY) else { continue };
        let error = |text: &str| Problem::error(code::BAD_VALUE, format!("volume `{key}`: {text}")).at(node.span, "");
        match Replication::parse(&bind::data(node)) {
            Err(why) => report.add(error(&format!("`{KEY}` is not valid: {why}")).hint(EXAMPLE)),
            Ok(None) => {}
            Ok(Some(_)) if has_options || bind::flag(&entry.node, "external") == Some(true) => {
                report.add(error(&format!("`{KEY}` needs a volume of this stack without `driver_opts`")));
            }
            Ok(Some(_)) => drop(replicated.insert(key.to_string())),
        }
    }
    let services = tree.get_mut("services").and_then(Node::as_map_mut).filter(|_| !replicated.is_empty());
    for (name, entry) in services.into_iter().flatten() {
        let service = &mut entry.node;
        let mounts = service.get("volumes").map_or(&[][..], Node::items).iter();
        let mounted = mounts.filter_map(|mount| Some((mount.get("source")?.as_text()?, mount.span)));
        let (with, without): (Vec<_>, Vec<_>) =
            mounted.filter(|(key, _)| local.contains(*key)).partition(|(key, _)| replicated.contains(*key));
        let Some(&(volume, span)) = with.first() else { continue };
        for (other, span) in without {
            let text = format!("service `{name}`: volume `{volume}` has `{KEY}`, and `{other}` does not");
            let hint = format!("a failover moves both, so add `{KEY}` to `{other}`");
            report.add(Problem::error(code::BAD_VALUE, text).at(span, "").hint(hint));
        }
        match service.get("deploy").and_then(|deploy| deploy.get(lease::KEY)) {
            Some(off) if matches!(off.value, Value::Bool(false)) => {
                let text = format!("service `{name}`: its volume `{volume}` has `{KEY}`, which needs `{}`", lease::KEY);
                report.add(Problem::error(code::BAD_VALUE, text).at(off.span, ""));
            }
            Some(_) => {}
            None => {
                let mut deploy = service.some("deploy").cloned().unwrap_or_else(|| Node::map(span));
                deploy.put(lease::KEY, Node::new(Value::Bool(true), span));
                service.put("deploy", deploy);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_is_at_least_three_intervals() {
        let text = |text: &str| Data::Text(text.to_owned());
        let long = |every, loss| Data::Map([("every".into(), text(every)), ("max_loss".into(), text(loss))].into());
        let parsed = |value| Replication::parse(&value).map(|it| it.map(|it| (it.every_ms, it.max_loss_ms)));
        assert_eq!(parsed(text("10s")), Ok(Some((10_000, 300_000))));
        assert_eq!(parsed(text("1h")), Ok(Some((3_600_000, 10_800_000))));
        assert_eq!(parsed(long("2s", "6s")), Ok(Some((2_000, 6_000))));
        assert_eq!(parsed(Replication { every_ms: 2_500, max_loss_ms: 9_000 }.to_data()), Ok(Some((2_500, 9_000))));
        for value in [text("1s"), text("soon"), long("2s", "5s"), Data::Bool(true), Data::Int(5)] {
            assert!(parsed(value.clone()).is_err(), "{value:?}");
        }
    }
}
