//! `x-egress`: the destinations outside its networks to which a container may connect.

use std::net::{IpAddr, Ipv6Addr};

use crate::code;
use crate::lan::is_lan_driver;
use crate::model::{Data, NetworkMode, ServiceSpec};
use crate::node::{Node, Value};
use crate::problem::{Problem, Report};

/// The key of a service.
pub const KEY: &str = "x-egress";
/// Entries of one list. The first packet of a connection is compared with each address in turn.
const MAX_ENTRIES: usize = 1000;
/// Bytes of a name and of a label (RFC 1035 §2.3.4).
const MAX_NAME_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;
/// The list of a container outside a stack, separated by spaces. One that is created from `inspect` of another thus keeps it.
pub const LABEL: &str = "orch.egress";

const FORMS: &str =
    "write `NAME`, `*.NAME`, an address or a subnet, each with or without `:PORT`; IPv6 as \"[2001:db8::/32]:443\"";
const NO_LIST: &str = "write a list such as `[api.example.com:443]`; `[]` allows nothing, and `[\"*\"]` everything";

/// One entry of the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// The hosts.
    pub hosts: Hosts,
    /// The port, for TCP and UDP; `None` = all.
    pub port: Option<u16>,
}

/// The hosts of an entry. Names are in lower case, without a final dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hosts {
    /// All names and addresses.
    All,
    /// One name.
    Name(String),
    /// Every name below this one.
    Below(String),
    /// An address with its number of network bits.
    Subnet(IpAddr, u8),
}

impl std::str::FromStr for Destination {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.contains("://") {
            return Err("an entry has neither a scheme nor a path: write `NAME:PORT`");
        }
        let (hosts, port) = match text.strip_prefix('[') {
            Some(rest) => {
                let (inside, rest) = rest.split_once(']').ok_or(FORMS)?;
                let port = if rest.is_empty() { None } else { Some(rest.strip_prefix(':').ok_or(FORMS)?) };
                (subnet(inside).filter(|_| inside.contains(':')), port)
            }
            None if text == "*" => (Some(Hosts::All), None),
            None if text.split('/').next().is_some_and(|first| first.parse::<Ipv6Addr>().is_ok()) => {
                (subnet(text), None)
            }
            None => {
                let (hosts, port) = text.split_once(':').map_or((text, None), |(hosts, port)| (hosts, Some(port)));
                (subnet(hosts).or_else(|| names(hosts)), port)
            }
        };
        let port = port.map(|port| number(port).filter(|port| *port > 0).ok_or("a port is a number from 1 to 65535"));
        Ok(Self { hosts: hosts.ok_or(FORMS)?, port: port.transpose()? })
    }
}

fn number<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

fn subnet(text: &str) -> Option<Hosts> {
    let (address, length) = text.split_once('/').map_or((text, None), |(address, length)| (address, Some(length)));
    let address: IpAddr = address.parse().ok()?;
    let bits = if address.is_ipv4() { 32 } else { 128 };
    let length = length.map_or(Some(bits), number).filter(|length| *length <= bits)?;
    Some(Hosts::Subnet(address, length))
}

fn names(text: &str) -> Option<Hosts> {
    let text = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let below = text.strip_prefix("*.");
    let name = below.unwrap_or(&text);
    let is_label = |label: &str| {
        (1..=MAX_LABEL_BYTES).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    let is_mistyped_address = name.rsplit('.').next()?.bytes().all(|byte| byte.is_ascii_digit());
    let kind = if below.is_some() { Hosts::Below } else { Hosts::Name };
    (name.len() <= MAX_NAME_BYTES && name.split('.').all(is_label) && !is_mistyped_address)
        .then(|| kind(name.to_owned()))
}

impl ServiceSpec {
    /// Whether the service has the key, whatever its value.
    #[must_use]
    pub fn limits_egress(&self) -> bool {
        self.extensions.contains_key(KEY)
    }

    /// The list as the value of [`LABEL`].
    pub fn egress_label(&self) -> Option<String> {
        let Data::List(entries) = self.extensions.get(KEY)? else { return None };
        let texts = entries.iter().filter_map(|it| if let Data::Text(text) = it { Some(text.as_str()) } else { None });
        Some(texts.collect::<Vec<_>>().join(" "))
    }

    /// Makes [`LABEL`] the list.
    pub fn take_egress_label(&mut self) {
        if let Some(text) = self.labels.remove(LABEL) {
            let entries = text.split_whitespace().map(|entry| Data::Text(entry.to_owned()));
            self.extensions.insert(KEY.to_owned(), Data::List(entries.collect()));
        }
    }

    /// The list of the service; `None` = it may connect to everything.
    ///
    /// # Errors
    /// Why the list cannot be enforced. The loader refuses such a file, but options of `run` and clients of the API do not pass it.
    pub fn egress(&self) -> Result<Option<Vec<Destination>>, String> {
        let entries = match self.extensions.get(KEY) {
            None => return Ok(None),
            Some(Data::List(entries)) if entries.len() <= MAX_ENTRIES => entries,
            Some(_) => return Err(format!("`{KEY}` is no list of at most {MAX_ENTRIES} entries")),
        };
        let mut hooks = self.pre_start.iter().chain(&self.post_start).chain(&self.pre_stop);
        let conflicts = [
            ("privileged", self.privileged || hooks.any(|hook| hook.privileged)),
            ("network_mode", self.network_mode != NetworkMode::Stack),
            ("dns", !self.dns.is_empty()),
            ("use_api_socket", self.use_api_socket),
        ];
        if let Some((key, _)) = conflicts.into_iter().find(|(_, is_set)| *is_set) {
            return Err(format!("`{KEY}` cannot be combined with `{key}`"));
        }
        let read = |entry: &Data| if let Data::Text(text) = entry { text.parse() } else { Err(FORMS) };
        let list: Result<_, _> = entries.iter().map(read).collect();
        list.map(Some).map_err(|why| format!("an entry of `{KEY}` is invalid: {why}"))
    }
}

/// Reports what is wrong with the key of a service.
pub(crate) fn check(report: &mut Report, stack: &Node, name: &str, service: &Node) {
    let Some(list) = service.get(KEY) else { return };
    let key = service.key_span(KEY);
    let mut invalid = |what: String, span, hint: &str| {
        report.add(Problem::error(code::BAD_VALUE, format!("service `{name}`: {what}")).at(span, "").hint(hint));
    };
    match list.as_list() {
        None => invalid(format!("`{KEY}` is no list"), key, NO_LIST),
        Some(entries) if entries.len() > MAX_ENTRIES => {
            invalid(format!("`{KEY}` has more than {MAX_ENTRIES} entries"), key, "use subnets and `*.NAME`");
        }
        Some(entries) => {
            for entry in entries {
                if let Err(hint) = entry.as_text().ok_or(FORMS).and_then(str::parse::<Destination>) {
                    invalid(format!("invalid entry of `{KEY}`"), entry.span, hint);
                }
            }
        }
    }

    if let Some(all) = list.items().iter().find(|it| it.as_text() == Some("*")).filter(|_| list.items().len() > 1) {
        let text = format!("service `{name}`: `*` in `{KEY}` allows everything, so the other entries have no effect");
        report.add(Problem::warning(code::NOT_CARRIED_OUT, text).at(all.span, ""));
    }

    let mut exclude = |what: &str, span, why: &str| {
        let text = format!("service `{name}`: `{KEY}` cannot be combined with {what}");
        report.add(Problem::error(code::EXCLUSIVE_KEYS, text).at(key, "").at(span, why));
    };
    let hooks = ["pre_start", "post_start", "pre_stop"].into_iter().filter_map(|key| service.get(key));
    let privileged =
        hooks.flat_map(Node::items).chain([service]).map(|it| (it, "privileged", "could remove the limit"));
    let others = [
        (service, "network_mode", "the limit needs networks of the stack; a joined container shares its owner's list"),
        (service, "dns", "another name server could open any address"),
        (service, "use_api_socket", "could start a container without the limit"),
    ];
    let is_set = |node: &Node| {
        !matches!(node.value, Value::Bool(false))
            && node.as_text() != Some("")
            && !node.as_list().is_some_and(<[Node]>::is_empty)
    };
    for (node, other, why) in privileged.chain(others) {
        if node.some(other).is_some_and(is_set) {
            exclude(&format!("`{other}`"), node.key_span(other), why);
        }
    }
    for (network, _) in service.get("networks").into_iter().flat_map(Node::entries) {
        let driver = stack.get("networks").and_then(|networks| networks.get(network)?.get("driver"));
        if let Some(driver) = driver.filter(|driver| driver.as_text().is_some_and(is_lan_driver)) {
            exclude(&format!("network `{network}`"), driver.span, "its traffic does not pass the host's firewall");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_names_wildcards_and_subnets() {
        let subnet = |address: &str, length| Hosts::Subnet(address.parse().unwrap(), length);
        for (text, hosts, port) in [
            ("*", Hosts::All, None),
            ("API.example.com.:443", Hosts::Name("api.example.com".into()), Some(443)),
            ("*.example.com", Hosts::Below("example.com".into()), None),
            ("10.0.5.0/24:5432", subnet("10.0.5.0", 24), Some(5432)),
            ("10.0.5.1", subnet("10.0.5.1", 32), None),
            ("[2001:db8::/32]:443", subnet("2001:db8::", 32), Some(443)),
            ("2001:db8::1", subnet("2001:db8::1", 128), None),
        ] {
            assert_eq!(text.parse(), Ok(Destination { hosts, port }), "{text}");
        }
    }

    #[test]
    fn malformed_entries_are_refused() {
        let wrong = " a:0 a:70000 a: a:+1 https://a a/b a.*.b *a *. *:443 a..b 10.0.0.256 10.0.0.0/33 [::1 [::1]x [a]:1 ::/0:1 é.de";
        for text in wrong.split(' ') {
            assert!(text.parse::<Destination>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_list_that_cannot_be_enforced_is_an_error() {
        let with = |value| ServiceSpec { extensions: [(KEY.to_owned(), value)].into(), ..ServiceSpec::default() };
        assert_eq!(ServiceSpec::default().egress(), Ok(None));
        assert_eq!(with(Data::List(Vec::new())).egress(), Ok(Some(Vec::new())));
        assert!(with(Data::Null).egress().is_err());
        assert!(ServiceSpec { privileged: true, ..with(Data::List(Vec::new())) }.egress().is_err());
    }
}
