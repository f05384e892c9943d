//! Maps a registry to its servers, by the configuration files of orch, containerd, Podman and Docker.
//!
//! [`Configuration::read`] reads orch's own file, containerd's `certs.d`, `registries.conf`, Docker's `daemon.json` and the folders
//! of certificates. Of the first three and Docker's, **the first that has a rule for a registry decides** its mirrors and its place;
//! `blocked` and `insecure` hold in every file, and certificates are added up. containerd's `_default` comes last.
//!
//! *Invariants: reading never fails. A damaged file stops only registries that it mentions, because it may have forbidden or moved
//! them; everything else goes on, with a warning that names file and line.*

mod certificates;
mod containerd;
mod containers;
mod daemon;
mod file;
mod own;
mod site;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use orch_notice::{self as notice, Notice};

use crate::address::Zone;
use crate::endpoint::{Endpoint, Purpose, Scheme};
use crate::failure::Failure;
use crate::login::canonical_host;
use crate::proxy::ProxySettings;
use crate::stamp::Stamp;
use crate::tls::Trust;
use file::{Damaged, Source};
use own::HostOptions;
use site::{Rule, Site, Uses};

/// Docker Hub's server. `docker.io` itself is a web site.
pub(crate) const DOCKER_HUB: &str = "registry-1.docker.io";

/// The configuration as read.
#[derive(Debug)]
pub(crate) struct Configuration {
    pub(crate) stamp: Stamp,
    /// One list for each source, in order of precedence.
    sources: Vec<Vec<Rule>>,
    insecure_hosts: Vec<String>,
    insecure_networks: Vec<IpNet>,
    certificates: BTreeMap<String, Trust>,
    options: BTreeMap<String, HostOptions>,
    damaged: Vec<Damaged>,
    pub(crate) warnings: Vec<Notice>,
    pub(crate) proxies: ProxySettings,
}

/// The paths of the configuration files.
#[derive(Debug, Clone)]
pub(crate) struct Files {
    own: PathBuf,
    containerd: PathBuf,
    containers: PathBuf,
    containers_more: PathBuf,
    daemon: PathBuf,
    certificates: [PathBuf; 2],
}

impl Files {
    /// The usual places below `root`; orch's own file may be elsewhere.
    pub(crate) fn below(root: &Path, own: Option<PathBuf>) -> Self {
        Self {
            own: own.unwrap_or_else(|| root.join("etc/orch/registries.toml")),
            containerd: root.join("etc/containerd/certs.d"),
            containers: root.join("etc/containers/registries.conf"),
            containers_more: root.join("etc/containers/registries.conf.d"),
            daemon: root.join("etc/docker/daemon.json"),
            certificates: [root.join("etc/containers/certs.d"), root.join("etc/docker/certs.d")],
        }
    }

    /// Changes whenever one of the files does.
    pub(crate) fn stamp(&self) -> Stamp {
        let Self { own, containerd, containers, containers_more, daemon, certificates: [one, two] } = self;
        Stamp::read([own, containerd, containers, containers_more, daemon, one, two])
    }
}

impl Configuration {
    /// Reads all files.
    pub(crate) fn read(files: &Files) -> Self {
        let mut this = Self {
            stamp: files.stamp(),
            sources: Vec::new(),
            insecure_hosts: Vec::new(),
            insecure_networks: Vec::new(),
            certificates: BTreeMap::new(),
            options: BTreeMap::new(),
            damaged: Vec::new(),
            warnings: Vec::new(),
            proxies: ProxySettings::default(),
        };
        let (rules, options) = this.parse_file(&files.own, own::read).unwrap_or_default();
        this.options = options;
        this.sources.push(rules);
        let default = this.read_containerd(&files.containerd);
        this.read_containers(files);
        let (rules, insecure, proxies) = this.parse_file(&files.daemon, daemon::read).unwrap_or_default();
        this.proxies = proxies;
        this.sources.push(rules);
        for name in insecure {
            match name.parse() {
                Ok(network) => this.insecure_networks.push(network),
                Err(_) => this.insecure_hosts.push(canonical_host(name.rsplit("://").next().unwrap_or(&name))),
            }
        }
        this.sources.push(default);
        for root in &files.certificates {
            certificates::read(root, &mut this.certificates, &mut this.warnings);
        }
        this.warnings.extend(this.damaged.iter().map(|damaged| notice::registry_settings_damaged(&damaged.message)));
        this
    }

    /// Parses a configuration file; `None` if it is missing or invalid.
    fn parse_file<T>(&mut self, file: &Path, read: impl FnOnce(&Source) -> Result<T, Damaged>) -> Option<T> {
        let result = Source::read(file).and_then(|source| source.as_ref().map(read).transpose());
        result.unwrap_or_else(|damaged| {
            self.damaged.push(damaged);
            None
        })
    }

    /// Adds the rules of containerd's folders; gives back those of `_default`.
    fn read_containerd(&mut self, root: &Path) -> Vec<Rule> {
        let (mut rules, mut default) = (Vec::new(), Vec::new());
        for folder in certificates::entries(root) {
            let Some(name) = folder.file_name().and_then(|name| name.to_str()) else { continue };
            let registry = containerd::registry_of(name);
            let Some(rule) = self.parse_file(&folder.join("hosts.toml"), |source| containerd::read(source, &registry))
            else {
                continue;
            };
            if registry == "*" { default.push(rule) } else { rules.push(rule) }
        }
        self.sources.push(rules);
        default
    }

    /// Adds the rules of `registries.conf`; those of a later file replace earlier ones for the same prefix.
    fn read_containers(&mut self, files: &Files) {
        let more = certificates::entries(&files.containers_more);
        let more = more.into_iter().filter(|file| file.extension().is_some_and(|extension| extension == "conf"));
        let mut rules: Vec<Rule> = Vec::new();
        for file in std::iter::once(files.containers.clone()).chain(more) {
            let fresh = self.parse_file(&file, containers::read).unwrap_or_default();
            rules.retain(|rule| !fresh.iter().any(|newer| newer.pattern == rule.pattern));
            rules.extend(fresh);
        }
        self.sources.push(rules);
    }

    /// The servers to ask for a repository, in this order. The last one is the registry itself.
    pub(crate) fn endpoints(
        &self,
        registry: &str,
        repository: &str,
        purpose: Purpose,
    ) -> Result<Vec<Endpoint>, Failure> {
        let registry = canonical_host(registry);
        if let Some(damaged) = self.damaged.iter().find(|damaged| damaged.text.contains(&registry)) {
            let message = format!("{}; repair the file first, because it mentions {registry}", damaged.message);
            return Err(Failure::Configuration(message));
        }
        let matching = |rules: &'_ Vec<Rule>| {
            rules
                .iter()
                .filter_map(|rule| Some((rule.clone(), rule.pattern.rest(&registry, repository)?.to_owned())))
                .max_by_key(|(rule, _)| rule.pattern.precision())
        };
        let rules: Vec<(Rule, String)> = self.sources.iter().filter_map(matching).collect();
        if let Some((rule, _)) = rules.iter().find(|(rule, _)| rule.blocked) {
            let message = format!("{} blocks {registry}/{repository}", rule.file.display());
            return Err(Failure::Configuration(message));
        }
        let insecure = rules.iter().any(|(rule, _)| rule.insecure);
        let decisive = rules.into_iter().find(|(rule, _)| !rule.mirrors.is_empty() || rule.server.is_some());
        let (mirrors, server, rest) = match decisive {
            Some((rule, rest)) => (rule.mirrors, rule.server, rest),
            None => (Vec::new(), None, repository.to_owned()),
        };
        let mut endpoints: Vec<Endpoint> = mirrors
            .into_iter()
            .filter(|site| site.uses.allow(purpose))
            .map(|site| self.endpoint(site, &registry, repository, &rest, true))
            .collect();
        let may_be_local = server.is_none() && !self.has_certificates(&registry);
        let server = server.unwrap_or_else(|| self.registry_itself(&registry, insecure));
        if server.uses.allow(purpose) || endpoints.is_empty() {
            endpoints.push(Endpoint { may_be_local, ..self.endpoint(server, &registry, repository, &rest, false) });
        }
        Ok(endpoints)
    }

    fn registry_itself(&self, registry: &str, insecure: bool) -> Site {
        let host = if registry == "docker.io" { DOCKER_HUB } else { registry };
        let mut site = Site::new(host, Scheme::Https, Uses::ALL);
        if insecure || (is_loopback(host) && !self.has_certificates(registry)) {
            site.scheme = Scheme::Either;
            site.trust.unverified = true;
        }
        site
    }

    /// A registry on this host must use the certificate that the configuration has for it.
    fn has_certificates(&self, registry: &str) -> bool {
        self.certificates.contains_key(registry)
            || self.options.get(registry).is_some_and(|own| own.trust != Trust::default())
    }

    /// A site with all settings for its host.
    fn endpoint(&self, site: Site, registry: &str, repository: &str, rest: &str, mirror: bool) -> Endpoint {
        let (mut trust, mut headers) = (site.trust, site.headers);
        let host = canonical_host(&site.host);
        let more = self.options.get(&host);
        for other in self.certificates.get(&host).into_iter().chain(more.map(|more| &more.trust)) {
            trust.authorities.extend(other.authorities.iter().cloned());
            trust.identity = trust.identity.or_else(|| other.identity.clone());
        }
        headers.extend(more.into_iter().flat_map(|more| more.headers.iter().cloned()));
        let mut scheme = site.scheme;
        if scheme == Scheme::Https && self.is_insecure(&host) {
            scheme = Scheme::Either;
            trust.unverified = true;
        }
        let repository = match site.path {
            Some(path) if path.is_empty() => rest.to_owned(),
            Some(path) if rest.is_empty() => path,
            Some(path) => format!("{path}/{rest}"),
            None => repository.to_owned(),
        };
        let namespace = site.namespace.then(|| registry.to_owned());
        Endpoint {
            host: site.host,
            scheme,
            prefix: site.prefix,
            repository,
            namespace,
            mirror,
            trust,
            headers,
            token_servers: more.map(|more| more.token_servers.clone()).unwrap_or_default(),
            may_be_local: false,
        }
    }

    fn is_insecure(&self, host: &str) -> bool {
        let ruled = self.sources.iter().flatten().any(|rule| rule.insecure && rule.pattern.is_host(host));
        ruled
            || self.insecure_hosts.iter().any(|name| name == host || name == without_port(host))
            || address(host).is_some_and(|address| self.in_insecure_network(&[address]))
    }

    /// Whether a host with these addresses is in a network of Docker's `insecure-registries`.
    pub(crate) fn in_insecure_network(&self, addresses: &[IpAddr]) -> bool {
        addresses.iter().any(|address| self.insecure_networks.iter().any(|network| network.contains(address)))
    }

    /// Whether names must be resolved to know which registries are insecure.
    pub(crate) fn has_insecure_networks(&self) -> bool {
        !self.insecure_networks.is_empty()
    }
}

/// A host's name or address.
pub(crate) fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') => name,
        _ => host,
    }
}

fn address(host: &str) -> Option<IpAddr> {
    without_port(host).trim_start_matches('[').trim_end_matches(']').parse().ok()
}

fn is_loopback(host: &str) -> bool {
    without_port(host) == "localhost" || address(host).is_some_and(|address| Zone::classify(address) == Zone::Loopback)
}

#[cfg(test)]
mod tests;
