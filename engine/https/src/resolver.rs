//! Host names, resolved without the C library, whose NSS a static binary cannot use.

use std::net::SocketAddr;

use hickory_resolver::Resolver;
use hickory_resolver::config::{LookupIpStrategy, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::system_conf::parse_resolv_conf;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

/// Asks `/etc/hosts` and the servers of `/etc/resolv.conf`. That of reqwest asks public servers if the file has none.
pub struct SystemResolver;

impl Resolve for SystemResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let text = std::fs::read("/etc/resolv.conf").unwrap_or_default();
            // resolv.conf(5): without a server in the file, the one on this host is asked.
            let with_local_server = |_| parse_resolv_conf([&text[..], b"\nnameserver 127.0.0.1\n"].concat());
            let (config, mut options) = parse_resolv_conf(&text).or_else(with_local_server)?;
            options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
            // One server at a time: a public one answers sooner than a company's, and does not know its names.
            let mut failure = None;
            for server in config.name_servers() {
                let search = config.search().to_vec();
                let alone = ResolverConfig::from_parts(config.domain().cloned(), search, vec![server.clone()]);
                let builder = Resolver::builder_with_config(alone, TokioRuntimeProvider::default());
                options.attempts = 0;
                match builder.with_options(options.clone()).build()?.lookup_ip(name.as_str()).await {
                    Ok(found) => {
                        let mut addresses: Vec<_> = found.iter().map(|address| SocketAddr::new(address, 0)).collect();
                        // The client tries the family of the first one, and the other when that fails or is slow.
                        addresses.sort_by_key(SocketAddr::is_ipv6);
                        return Ok(Box::new(addresses.into_iter()) as Addrs);
                    }
                    Err(error) if error.is_no_records_found() => {
                        return Err(format!("the name {} has no address", name.as_str()).into());
                    }
                    Err(error) => failure = Some(error),
                }
            }
            Err(failure.map_or_else(|| "there is no name server".into(), Into::into))
        })
    }
}
