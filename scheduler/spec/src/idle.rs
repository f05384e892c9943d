//! `x-idle`: an unused container is stopped, and the next connection starts it.

use crate::code;
use crate::model::{Data, NamespaceMode, NetworkMode, ServiceSpec, StackSpec};
use crate::node::Node;
use crate::problem::{Problem, Report};
use crate::snapshot::milliseconds;

/// The key of a service.
pub const KEY: &str = crate::model::LIVE_KEYS[1];
/// The node looks at a container ten times in this time.
const MIN_MS: u64 = 1_000;

impl ServiceSpec {
    /// How long a container is unused before it sleeps, milliseconds; `None` = it never does.
    ///
    /// # Errors
    /// The mistake in the key.
    pub fn idle_ms(&self) -> Result<Option<u64>, &'static str> {
        match self.extensions.get(KEY) {
            None | Some(Data::Bool(false)) => Ok(None),
            Some(Data::Text(word)) if word == "false" => Ok(None),
            Some(_) if self.deploy.mode.is_job() => Err("`x-idle` is not for jobs"),
            Some(_) if self.network_mode != NetworkMode::Stack => {
                Err("`x-idle` cannot be combined with `network_mode`")
            }
            Some(time) => milliseconds(time)
                .filter(|ms| *ms >= MIN_MS)
                .map(Some)
                .ok_or("`x-idle` is a time from `1s`, such as `10m`"),
        }
    }

    pub(crate) fn joins(&self, owner: &str) -> bool {
        matches!(&self.network_mode, NetworkMode::Service(name) if name == owner)
            || [&self.pid, &self.ipc]
                .into_iter()
                .any(|mode| matches!(mode, NamespaceMode::Service(name) if name == owner))
    }
}

/// Reports the mistakes in the key of all services.
pub(crate) fn check(report: &mut Report, tree: &Node, spec: &StackSpec) {
    for (name, service) in &spec.services {
        let Some(node) = tree.get("services").and_then(|it| it.get(name)?.get(KEY)) else { continue };
        let text = match (service.idle_ms(), spec.services.iter().find(|(_, other)| other.joins(name))) {
            (Err(why), _) => why.to_owned(),
            (Ok(Some(_)), Some((other, _))) => {
                format!("`{KEY}` cannot stop it, since `{other}` joins one of its namespaces")
            }
            (Ok(_), _) => continue,
        };
        report.add(Problem::error(code::BAD_VALUE, format!("service `{name}`: {text}")).at(node.span, ""));
    }
}
