//! Further keys of the stack files, from the table of samples. A new key of a service is drawn unless [`LEFT_OUT`] has it.
//!
//! A sample is the feature `SERVICE:KEY:NUMBER`, or `SERVICE:deploy.KEY:NUMBER`.

use serde_json::{Value, json};

use super::key_samples::{Level, ORDINARY, Sample, WEIGHTY};

const LEFT_OUT: &[&str] = &[
    // The features of the files set these, and the model follows their values.
    "configs",
    "depends_on",
    "deploy.mode",
    "deploy.replicas",
    "deploy.restart_policy",
    "deploy.update_config",
    "deploy.x-stop-after-disconnect",
    "environment",
    "healthcheck",
    "labels",
    "ports",
    "profiles",
    "pull_policy",
    "restart",
    "scale",
    "secrets",
    "volumes",
    "volumes_from",
    "x-egress",
    "x-ingress",
    // It needs a registry.
    "x-auto-update",
    // Only for jobs.
    "x-job",
    "x-schedule",
    // The probes need a container with its own network and processes.
    "network_mode",
    "pid",
];

/// The samples of a table that can run here: `KEY:NUMBER`, and the value.
fn usable(table: &'static [Sample]) -> Vec<(String, &'static str)> {
    let mut found = Vec::new();
    for sample in table {
        let key = match sample.level {
            Level::Service => sample.key.to_owned(),
            Level::Deploy => format!("deploy.{}", sample.key),
            _ => continue,
        };
        if !LEFT_OUT.contains(&key.as_str()) {
            found.extend(sample.values.iter().enumerate().map(|(number, value)| (format!("{key}:{number}"), *value)));
        }
    }
    found
}

/// The samples that make nothing worse.
pub(super) fn ordinary() -> Vec<String> {
    usable(ORDINARY).into_iter().map(|(name, _)| name).collect()
}

/// The samples that decide on rights, networks or placement.
pub(super) fn weighty() -> Vec<String> {
    usable(WEIGHTY).into_iter().map(|(name, _)| name).collect()
}

/// The text of a file with the samples among these features. Their values are YAML, so they go into the finished text.
pub(super) fn text_with<'f>(mut file: Value, features: impl Iterator<Item = &'f String>) -> String {
    let mut values = Vec::new();
    for feature in features {
        let Some((service, name)) = feature.split_once(':') else { continue };
        let mut all = usable(ORDINARY).into_iter().chain(usable(WEIGHTY));
        let (_, value) = all.find(|(it, _)| it == name).unwrap_or_else(|| panic!("{feature} is no sample"));
        let Some(service) = file["services"].get_mut(service) else { continue };
        let key = name.split(':').next().unwrap_or_default();
        *key.split('.').fold(service, |mapping, part| &mut mapping[part]) = json!(feature);
        if key == "networks" {
            file["networks"]["back"] = json!({});
        }
        values.push((json!(feature).to_string(), value));
    }
    values.iter().fold(format!("{file:#}"), |text, (placeholder, value)| text.replace(placeholder, value))
}
