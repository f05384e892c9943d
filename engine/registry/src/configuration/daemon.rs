//! Docker's `/etc/docker/daemon.json`: mirrors of Docker Hub, insecure registries, and proxies.

use serde::Deserialize;

use super::file::{Damaged, Source};
use super::site::{Rule, Site, Uses};
use crate::proxy::ProxySettings;

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", default)]
#[derive(Default)]
struct File {
    registry_mirrors: Vec<String>,
    insecure_registries: Vec<String>,
    proxies: Option<ProxySettings>,
}

/// Rules, the insecure registries as written (`host[:port]` or a network), and the proxies.
pub(crate) fn read(source: &Source) -> Result<(Vec<Rule>, Vec<String>, ProxySettings), Damaged> {
    let file: File = source.json()?;
    let mut rules = Vec::new();
    if !file.registry_mirrors.is_empty() {
        let mut rule = Rule::new("docker.io", source.file.clone());
        for mirror in &file.registry_mirrors {
            let site = Site::parse(mirror, Uses::PULL);
            rule.mirrors.push(site.map_err(|reason| source.damaged(None, &format!("registry-mirrors: {reason}")))?);
        }
        rules.push(rule);
    }
    Ok((rules, file.insecure_registries, file.proxies.unwrap_or_default()))
}
