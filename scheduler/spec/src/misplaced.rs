//! Warns of extensions of a service that look like orch's and are not. Compose allows any, so a typo would drop a key in silence.

use crate::node::Node;
use crate::problem::{Problem, Report};
use crate::{auto_update, code, egress, idle, ingress, ready};

/// orch's keys directly below a service.
const KEYS: [&str; 5] = [auto_update::KEY, egress::KEY, idle::KEY, ingress::KEY, ready::KEY];

pub(crate) fn check(report: &mut Report, name: &str, service: &Node) {
    for (node, is_right_place) in [(Some(service), true), (service.get("deploy"), false)] {
        for (key, entry) in node.into_iter().flat_map(Node::entries).filter(|(key, _)| key.starts_with("x-")) {
            let meant = KEYS.into_iter().find(|known| strsim::damerau_levenshtein(&key.to_lowercase(), known) <= 1);
            if let Some(meant) = meant.filter(|meant| !is_right_place || **meant != **key) {
                let text =
                    format!("service `{name}`: `{key}` has no effect here; orch's key is `{meant}`, beside `image`");
                report.add(Problem::warning(code::NOT_CARRIED_OUT, text).at(entry.key, ""));
            }
        }
    }
}
