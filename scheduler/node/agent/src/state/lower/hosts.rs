//! The content of a container's /etc/hosts. Pure.

use std::net::IpAddr;

use orch_assignment::{TaskAssignment, TaskNetwork};

fn addresses(task: &TaskAssignment) -> Vec<IpAddr> {
    match &task.network {
        TaskNetwork::Endpoints { endpoints, .. } => {
            endpoints.iter().flat_map(|e| [e.ipv4.map(IpAddr::V4), e.ipv6.map(IpAddr::V6)]).flatten().collect()
        }
        TaskNetwork::None | TaskNetwork::Host | TaskNetwork::Task(_) => Vec::new(),
    }
}

/// The first lines of a container's /etc/hosts. Without IPv6 on its networks, `localhost` is only 127.0.0.1: musl prefers ::1, so a
/// health check with Alpine's `wget` would miss a server on 0.0.0.0.
fn loopback_hosts(has_ipv6: bool) -> String {
    let localhost = if has_ipv6 { "localhost " } else { "" };
    format!(
        "127.0.0.1\tlocalhost\n::1\t{localhost}ip6-localhost ip6-loopback\nfe00::\tip6-localnet\nff00::\tip6-mcastprefix\n\
         ff02::1\tip6-allnodes\nff02::2\tip6-allrouters\n"
    )
}

/// The content of /etc/hosts as Docker writes it: loopback, the container's own addresses, then `extra_hosts`. On the host's network, the
/// host's file replaces the first two; a container that joins another one's network also gets that one's addresses and hosts.
pub(crate) fn etc_hosts(
    task: &TaskAssignment,
    owner: Option<&TaskAssignment>,
    hostname: &str,
    of_host: &str,
    host_gateway: Option<IpAddr>,
) -> String {
    use std::fmt::Write;

    let network = owner.unwrap_or(task);
    let mut text = match (&network.network, of_host) {
        (TaskNetwork::Host, hosts) if !hosts.is_empty() => hosts.trim_end_matches('\n').to_owned() + "\n",
        (TaskNetwork::Host, _) => loopback_hosts(true),
        _ => loopback_hosts(addresses(network).iter().any(IpAddr::is_ipv6)),
    };

    let names = match task.spec.domainname.as_ref().or(network.spec.domainname.as_ref()) {
        Some(domain) => format!("{hostname}.{domain} {hostname}"),
        // A host name that includes its domain also resolves by its first part.
        None => match hostname.split_once('.') {
            Some((first, _)) => format!("{hostname} {first}"),
            None => hostname.to_owned(),
        },
    };
    // Writing to a string cannot fail.
    for address in addresses(network) {
        let _ = writeln!(text, "{address}\t{names}");
    }

    for (host, targets) in owner.into_iter().chain([task]).flat_map(|task| &task.spec.extra_hosts) {
        for target in targets {
            let address = match (target.as_str(), host_gateway) {
                ("host-gateway", Some(gateway)) => gateway.to_string(),
                ("host-gateway", None) => continue,
                (address, _) => address.to_owned(),
            };
            let _ = writeln!(text, "{address}\t{host}");
        }
    }

    text
}
