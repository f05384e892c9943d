//! orch's own file, `/etc/orch/registries.toml`.
//!
//! ```toml
//! [registry."docker.io"]
//! mirrors = ["https://mirror.example", "http://10.0.0.5:5000"]
//!
//! [registry."10.0.0.5:5000"]
//! insecure = true
//!
//! [registry."registry.example"]
//! ca = "example-ca.pem"
//! certificate = "client.cert"
//! key = "client.key"
//! headers = { X-Team = "web" }
//! token_servers = ["gitlab.example"]
//!
//! [registry."old.example"]
//! blocked = true
//!
//! [registry."moved.example"]
//! server = "https://new.example"
//! ```
//!
//! A table is for the registry of that name and for the mirror of that name; `*` is for all that have none, `*.example` for hosts below
//! a domain, and `host/path` for some repositories. Relative paths start at the file's folder.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Deserialize;

use super::file::{Damaged, Source};
use super::site::{Rule, Site, Uses};
use crate::endpoint::Scheme;
use crate::tls::Trust;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    registry: BTreeMap<String, Table>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
#[derive(Default)]
struct Table {
    mirrors: Vec<toml::Spanned<String>>,
    server: Option<String>,
    insecure: bool,
    blocked: bool,
    ca: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    headers: BTreeMap<String, String>,
    token_servers: Vec<String>,
}

/// The file's settings for one host, for every use of it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct HostOptions {
    pub(crate) trust: Trust,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) token_servers: Vec<String>,
}

/// Rules, and options by host.
pub(crate) fn read(source: &Source) -> Result<(Vec<Rule>, BTreeMap<String, HostOptions>), Damaged> {
    let file: File = source.toml()?;
    let folder = source.file.parent().map(PathBuf::from).unwrap_or_default();
    let (mut rules, mut hosts) = (Vec::new(), BTreeMap::new());
    for (name, table) in file.registry {
        let wrong = |reason: String| source.damaged(None, &format!("[registry.{name:?}]: {reason}"));
        let mut rule = Rule::new(&name, source.file.clone());
        rule.insecure = table.insecure;
        rule.blocked = table.blocked;
        for mirror in &table.mirrors {
            rule.mirrors.push(Site::parse(mirror.get_ref(), Uses::PULL).map_err(wrong)?);
        }
        rule.server = table.server.map(|server| Site::parse(&server, Uses::ALL)).transpose().map_err(wrong)?;
        if let Some(server) = &mut rule.server
            && table.insecure
            && server.scheme == Scheme::Https
        {
            server.trust.unverified = true;
        }
        rules.push(rule);
        let identity = match (table.certificate, table.key) {
            (Some(certificate), Some(key)) => Some((folder.join(certificate), folder.join(key))),
            (None, None) => None,
            _ => return Err(wrong("`certificate` and `key` belong together; one is missing".to_owned())),
        };
        let authorities = table.ca.into_iter().map(|ca| folder.join(ca)).collect();
        let trust = Trust { authorities, identity, ..Trust::default() };
        hosts.insert(
            crate::login::canonical_host(&name),
            HostOptions { trust, headers: table.headers.into_iter().collect(), token_servers: table.token_servers },
        );
    }
    Ok((rules, hosts))
}
