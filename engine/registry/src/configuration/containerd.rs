//! containerd's `certs.d/<registry>/hosts.toml`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::file::{Damaged, Source};
use super::site::{Rule, Site, Uses};
use crate::tls::Trust;

#[derive(Deserialize)]
struct File {
    server: Option<String>,
    #[serde(default)]
    host: BTreeMap<String, toml::Spanned<Host>>,
}

#[derive(Deserialize, Default, Clone)]
#[serde(default)]
struct Host {
    capabilities: Option<Vec<String>>,
    ca: OneOrMore,
    client: Client,
    skip_verify: bool,
    override_path: bool,
    header: BTreeMap<String, OneOrMore>,
}

#[derive(Deserialize, Default, Clone)]
#[serde(untagged)]
enum OneOrMore {
    #[default]
    None,
    One(String),
    More(Vec<String>),
}

#[derive(Deserialize, Default, Clone)]
#[serde(untagged)]
enum Client {
    #[default]
    None,
    /// One file with certificate and key.
    One(String),
    Files(Vec<String>),
    Pairs(Vec<(String, String)>),
}

impl Host {
    fn says_something(&self) -> bool {
        self.skip_verify
            || !self.ca.list().is_empty()
            || !matches!(self.client, Client::None)
            || !self.header.is_empty()
    }
}

impl OneOrMore {
    fn list(&self) -> &[String] {
        match self {
            Self::None => &[],
            Self::One(one) => std::slice::from_ref(one),
            Self::More(more) => more,
        }
    }
}

/// The registry that a folder is for: `host_port_` stands for `host:port`, `_default` for all that have no folder.
pub(crate) fn registry_of(folder: &str) -> String {
    if folder == "_default" {
        return "*".to_owned();
    }
    match folder.strip_suffix('_').and_then(|rest| rest.rsplit_once('_')) {
        Some((host, port)) if port.bytes().all(|b| b.is_ascii_digit()) && !port.is_empty() => format!("{host}:{port}"),
        _ => folder.to_owned(),
    }
}

/// The rule of one file, for the registry of its folder.
pub(crate) fn read(source: &Source, registry: &str) -> Result<Rule, Damaged> {
    let file: File = source.toml()?;
    // The same fields outside of `[host]` are for the registry itself.
    let of_server: Host = source.toml()?;
    let folder = source.file.parent().unwrap_or(Path::new("/"));
    let mut rule = Rule::new(registry, source.file.clone());
    let mut hosts: Vec<_> = file.host.iter().collect();
    // They are asked in the order of the file, which the map does not keep.
    hosts.sort_by_key(|(_, host)| host.span().start);
    for (url, host) in hosts {
        let mut site = site(url, host.get_ref(), folder).map_err(|reason| source.damaged(None, &reason))?;
        site.namespace = true;
        rule.mirrors.push(site);
    }
    let server = file.server.or_else(|| (of_server.says_something() && registry != "*").then(|| address_of(registry)));
    if let Some(server) = server {
        rule.server = Some(site(&server, &of_server, folder).map_err(|reason| source.damaged(None, &reason))?);
    }
    Ok(rule)
}

fn site(url: &str, host: &Host, folder: &Path) -> Result<Site, String> {
    let uses = match &host.capabilities {
        None => Uses::ALL,
        Some(words) => {
            let has = |wanted: &str| words.iter().any(|word| word.eq_ignore_ascii_case(wanted));
            Uses { tags: has("resolve"), digests: has("pull"), push: has("push") }
        }
    };
    let mut site = Site::parse(url, uses)?;
    if host.override_path {
        site.prefix = path_of(url);
    }
    let path = |file: &String| folder.join(file);
    let pair = |certificate: &String, key: &String| (path(certificate), path(key));
    let identity: Option<(PathBuf, PathBuf)> = match &host.client {
        Client::None => None,
        Client::One(file) => Some(pair(file, file)),
        Client::Files(files) => files.first().map(|file| pair(file, file)),
        Client::Pairs(pairs) => {
            pairs.first().map(|(certificate, key)| pair(certificate, if key.is_empty() { certificate } else { key }))
        }
    };
    site.trust = Trust {
        unverified: host.skip_verify,
        authorities: host.ca.list().iter().map(path).collect(),
        identity,
        loopback_name: None,
    };
    site.headers = host
        .header
        .iter()
        .flat_map(|(name, values)| values.list().iter().map(|value| (name.clone(), value.clone())))
        .collect();
    Ok(site)
}

/// The default address of a registry.
fn address_of(registry: &str) -> String {
    if registry == "docker.io" { super::DOCKER_HUB.to_owned() } else { registry.to_owned() }
}

/// The path of an address as written, for servers whose paths are not the protocol's.
fn path_of(url: &str) -> String {
    let bare = url.split_once("://").map_or(url, |(_, rest)| rest);
    bare.split_once('/').map_or_else(String::new, |(_, path)| format!("/{}", path.trim_end_matches('/')))
}
