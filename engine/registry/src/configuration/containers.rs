//! `/etc/containers/registries.conf` and the files of `registries.conf.d`, as podman, skopeo and CRI-O read them.

use serde::Deserialize;

use super::file::{Damaged, Source};
use super::site::{Pattern, Rule, Site, Uses};
use crate::endpoint::Scheme;

#[derive(Deserialize, Default)]
#[serde(default)]
struct File {
    registry: Vec<Registry>,
    /// The first version of the format: `[registries.insecure]`, `[registries.block]`.
    registries: Old,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "kebab-case")]
struct Registry {
    prefix: String,
    location: String,
    insecure: bool,
    blocked: bool,
    mirror_by_digest_only: bool,
    mirror: Vec<Mirror>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "kebab-case")]
struct Mirror {
    location: String,
    insecure: bool,
    pull_from_mirror: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Old {
    insecure: OldList,
    block: OldList,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct OldList {
    registries: Vec<String>,
}

/// The rules of one file.
pub(crate) fn read(source: &Source) -> Result<Vec<Rule>, Damaged> {
    let file: File = source.toml()?;
    let mut rules = Vec::new();
    for registry in file.registry {
        let name = if registry.prefix.is_empty() { &registry.location } else { &registry.prefix };
        let wrong = |reason: String| source.damaged(None, &format!("[[registry]] {name:?}: {reason}"));
        if name.is_empty() {
            return Err(wrong("it has neither `prefix` nor `location`".to_owned()));
        }
        let mut rule = Rule::new(name, source.file.clone());
        rule.insecure = registry.insecure;
        rule.blocked = registry.blocked;
        for mirror in &registry.mirror {
            let uses = match (mirror.pull_from_mirror.as_str(), registry.mirror_by_digest_only) {
                ("" | "all", false) => Uses::PULL,
                ("digest-only", _) | ("" | "all", true) => Uses { tags: false, ..Uses::PULL },
                ("tag-only", _) => Uses { digests: false, ..Uses::PULL },
                (other, _) => return Err(wrong(format!("pull-from-mirror = {other:?} is unknown"))),
            };
            rule.mirrors.push(place(&mirror.location, mirror.insecure, uses).map_err(wrong)?);
        }
        // A location applies to all hosts of `*.host`; without one, each keeps its name.
        if !registry.location.is_empty() && Pattern::new(&registry.location) != rule.pattern {
            rule.server = Some(place(&registry.location, registry.insecure, Uses::ALL).map_err(wrong)?);
        }
        rules.push(rule);
    }
    for name in file.registries.insecure.registries {
        rules.push(Rule { insecure: true, ..Rule::new(&name, source.file.clone()) });
    }
    for name in file.registries.block.registries {
        rules.push(Rule { blocked: true, ..Rule::new(&name, source.file.clone()) });
    }
    Ok(rules)
}

/// `host[:port][/path]`, where the path replaces that of the prefix.
fn place(location: &str, insecure: bool, uses: Uses) -> Result<Site, String> {
    if location.contains("://") {
        return Err(format!("location = {location:?} must not have a scheme"));
    }
    let (host, path) = location.trim_end_matches('/').split_once('/').unwrap_or((location.trim_end_matches('/'), ""));
    let mut site = Site::parse(host, uses)?;
    if insecure {
        site.scheme = Scheme::Either;
        site.trust.unverified = true;
    }
    site.path = Some(path.to_owned());
    Ok(site)
}
