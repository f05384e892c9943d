//! The addresses to which a registry may send this client, by a redirect or by the realm of its tokens.
//!
//! The agent runs as root inside a private network. A registry on the Internet must not make it call services that only this
//! host or this network can reach, such as a cloud's metadata service. What the user configured is reached wherever it is.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The zone of an address, from the most public to the most private.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Zone {
    Public,
    Private,
    Loopback,
    /// Link-local addresses and the metadata services of clouds.
    LinkLocal,
}

/// The zones that a request may reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    /// The user configured the host.
    Configured,
    /// A registry in this zone redirected here. The request has no credentials.
    Redirected(Zone),
    /// A registry in this zone wants credentials sent here.
    Trusted(Zone),
}

impl Reach {
    /// Whether an address in `target` may be connected to.
    pub(crate) fn allows(self, target: Zone) -> bool {
        match self {
            Self::Configured => true,
            Self::Redirected(from) => match target {
                Zone::Public | Zone::Private => true,
                Zone::Loopback => from == Zone::Loopback,
                Zone::LinkLocal => false,
            },
            Self::Trusted(from) => target != Zone::LinkLocal && target <= from,
        }
    }
}

impl Zone {
    /// The zone of an address.
    pub(crate) fn classify(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(address) => Self::from_v4(address),
            IpAddr::V6(address) => match embedded(address) {
                Some(address) => Self::from_v4(address),
                None => Self::from_v6(address),
            },
        }
    }

    fn from_v4(address: Ipv4Addr) -> Self {
        let [a, b, ..] = address.octets();
        if address.is_link_local() {
            Self::LinkLocal
        } else if address.is_loopback() || a == 0 {
            // Linux connects 0.0.0.0 to the host itself.
            Self::Loopback
        } else if address.is_private() || (a == 100 && (64..128).contains(&b)) || address.is_broadcast() {
            Self::Private
        } else {
            Self::Public
        }
    }

    fn from_v6(address: Ipv6Addr) -> Self {
        /// Amazon's metadata service, which is a unique local address.
        const METADATA: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);
        if address.is_unicast_link_local() || address == METADATA {
            Self::LinkLocal
        } else if address.is_loopback() || address.is_unspecified() {
            Self::Loopback
        } else if address.is_unique_local() {
            Self::Private
        } else {
            Self::Public
        }
    }
}

/// The IPv4 address that a mapped, NAT64 or 6to4 address leads to.
fn embedded(address: Ipv6Addr) -> Option<Ipv4Addr> {
    let [a, b, c, d, e, f, g, h] = address.segments();
    let join = |high: u16, low: u16| Ipv4Addr::from((u32::from(high) << 16) | u32::from(low));
    match (a, b, c, d, e, f) {
        (0, 0, 0, 0, 0, 0xffff) | (0x64, 0xff9b, 0, 0, 0, 0) => Some(join(g, h)),
        (0x2002, ..) => Some(join(b, c)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_sorted_into_zones() {
        for (address, zone) in [
            ("93.184.216.34", Zone::Public),
            ("10.1.2.3", Zone::Private),
            ("172.31.0.1", Zone::Private),
            ("172.32.0.1", Zone::Public),
            ("192.168.0.1", Zone::Private),
            ("100.100.100.200", Zone::Private),
            ("127.0.0.53", Zone::Loopback),
            ("0.0.0.0", Zone::Loopback),
            ("169.254.169.254", Zone::LinkLocal),
            ("2606:2800:220:1::1", Zone::Public),
            ("fd12::1", Zone::Private),
            ("::1", Zone::Loopback),
            ("fe80::1", Zone::LinkLocal),
            ("fd00:ec2::254", Zone::LinkLocal),
            ("::ffff:169.254.169.254", Zone::LinkLocal),
            ("::ffff:127.0.0.1", Zone::Loopback),
            ("64:ff9b::a9fe:a9fe", Zone::LinkLocal),
            ("2002:a00:1::1", Zone::Private),
        ] {
            assert_eq!(Zone::classify(address.parse().unwrap()), zone, "{address}");
        }
    }

    #[test]
    fn link_local_addresses_are_only_reached_when_configured() {
        for from in [Zone::Public, Zone::Private, Zone::Loopback, Zone::LinkLocal] {
            assert!(!Reach::Redirected(from).allows(Zone::LinkLocal));
            assert!(!Reach::Trusted(from).allows(Zone::LinkLocal));
        }
        assert!(Reach::Configured.allows(Zone::LinkLocal));
    }

    #[test]
    fn credentials_do_not_go_to_a_more_private_place_than_the_registry() {
        assert!(Reach::Trusted(Zone::Public).allows(Zone::Public));
        assert!(!Reach::Trusted(Zone::Public).allows(Zone::Private));
        assert!(!Reach::Trusted(Zone::Private).allows(Zone::Loopback));
        assert!(Reach::Trusted(Zone::Private).allows(Zone::Public));
        assert!(Reach::Trusted(Zone::Loopback).allows(Zone::Loopback));
        assert!(!Reach::Redirected(Zone::Public).allows(Zone::Loopback));
    }
}
