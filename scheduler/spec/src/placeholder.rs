//! Swarm's placeholders, such as `{{.Task.Slot}}`, in the host name and the variables of a task.
//!
//! Only the names below are replaced. Other text in braces stays as it is: it is often a template for the program in the container.

use crate::assignment::TaskAssignment;
use crate::swarm;

/// The node that runs the task.
#[derive(Debug, Clone, Copy)]
pub struct NodeNames<'a> {
    /// Its id.
    pub id: &'a str,
    /// Its host name.
    pub hostname: &'a str,
}

/// The text with the placeholders filled.
pub fn fill(text: &str, task: &TaskAssignment, node: NodeNames<'_>) -> String {
    replace(text, |name| value(name, task, node))
}

/// Whether a text has braces that are none of the placeholders.
pub fn has_unknown(text: &str) -> bool {
    replace(text, |name| NAMES.contains(&name).then(String::new)).contains("{{")
}

/// The placeholders.
pub(crate) const NAMES: [&str; 9] = [
    ".Service.ID",
    ".Service.Name",
    ".Node.ID",
    ".Node.Hostname",
    ".Node.Platform.OS",
    ".Node.Platform.Architecture",
    ".Task.ID",
    ".Task.Name",
    ".Task.Slot",
];

/// The text with a value for each name in braces that has one.
pub fn replace(text: &str, value: impl Fn(&str) -> Option<String>) -> String {
    let mut filled = String::with_capacity(text.len());
    let mut parts = text.split("{{");
    filled.push_str(parts.next().unwrap_or_default());
    for part in parts {
        match part.split_once("}}").and_then(|(name, rest)| Some((value(name.trim())?, rest))) {
            Some((value, rest)) => filled.extend([value.as_str(), rest]),
            None => filled.extend(["{{", part]),
        }
    }
    filled
}

fn value(name: &str, task: &TaskAssignment, node: NodeNames<'_>) -> Option<String> {
    let service = || swarm::service_name(&task.stack, &task.service, &task.spec.labels);
    // A task of a global service has no number in Swarm.
    let slot = || if task.spec.deploy.mode.is_global() { node.id.to_owned() } else { task.slot.to_string() };
    Some(match name {
        // Services of stack files keep the value that they have always had.
        ".Service.ID" if task.spec.labels.contains_key(swarm::LABEL) => swarm::service_id(&task.stack, &task.service),
        ".Service.ID" | ".Service.Name" => service(),
        ".Node.ID" => node.id.to_owned(),
        ".Node.Hostname" => node.hostname.to_owned(),
        ".Node.Platform.OS" => "linux".to_owned(),
        ".Node.Platform.Architecture" => std::env::consts::ARCH.to_owned(),
        ".Task.ID" => task.id.to_string(),
        ".Task.Name" => format!("{}.{}.{}", service(), slot(), task.id),
        ".Task.Slot" => slot(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_placeholders_are_filled_and_other_text_stays() {
        let task = TaskAssignment { stack: "s".into(), service: "db".into(), slot: 2, ..TaskAssignment::default() };
        let filled = |text| fill(text, &task, NodeNames { id: "n1", hostname: "{{.Task.Slot}}" });
        assert_eq!(filled("{{.Service.Name}}-{{ .Task.Slot }}@{{.Node.ID}}"), "s_db-2@n1");
        assert_eq!(filled("{{.Node.Hostname}}"), "{{.Task.Slot}}");
        assert_eq!(filled("{{ .Name }} {{ {{.Task.Slot}} }} {{"), "{{ .Name }} {{ 2 }} {{");
    }
}
