//! The keys of a network's `driver_opts`: which ones orch carries out, and why the others have no effect.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use orch_notice::{self as notice, Notice};

/// The UDP port of WireGuard on every node, next to that of the VXLANs.
pub const ENCRYPTION_PORT: u16 = 14_790;

/// The MTU of the network's interfaces.
pub const MTU: &str = "com.docker.network.driver.mtu";
/// The name of the bridge on the host.
pub const BRIDGE_NAME: &str = "com.docker.network.bridge.name";
/// `false`: its containers do not reach each other.
pub const ICC: &str = "com.docker.network.bridge.enable_icc";
/// `false`: packets leave the host with the container's address.
pub const MASQUERADE: &str = "com.docker.network.bridge.enable_ip_masquerade";
/// The host's address for published ports that name none.
pub const HOST_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";
/// Its traffic between nodes must be encrypted.
pub const ENCRYPTED: &str = "encrypted";

/// Why an option of a network with this driver has no effect; `None` if orch carries it out.
pub fn without_effect(driver: &str, key: &str, value: &str) -> Option<&'static str> {
    let unless = |is_carried_out: bool, why| (!is_carried_out).then_some(why);
    let is_lan = crate::model::lan::is_lan_driver(driver);
    match key {
        MTU => unless(value.parse::<u16>().is_ok(), "its value is no number"),
        BRIDGE_NAME => unless(!is_lan, "this driver has no bridge"),
        ICC | MASQUERADE => unless(matches!(value, "true" | "false"), "its value is neither `true` nor `false`"),
        HOST_BINDING => unless(value.parse::<Ipv4Addr>().is_ok(), "its value is no IPv4 address"),
        "parent" => unless(is_lan, "only the drivers `macvlan` and `ipvlan` have a parent"),
        "macvlan_mode" => unless(driver == "macvlan", "it is for the driver `macvlan`"),
        "ipvlan_mode" | "ipvlan_flag" => unless(driver == "ipvlan", "it is for the driver `ipvlan`"),
        ENCRYPTED => unless(!is_lan || value == "false", "traffic on a LAN passes no tunnel, and is not encrypted"),
        "com.docker.network.bridge.gateway_mode_ipv4" | "com.docker.network.bridge.gateway_mode_ipv6" => {
            unless(value == "nat", "orch has only the mode `nat`")
        }
        "com.docker.network.enable_ipv6" => Some("use the network's own setting `enable_ipv6`"),
        _ => Some("orch does not know this option"),
    }
}

/// A sentence for each option that has no effect.
pub fn warnings(driver: &str, options: &BTreeMap<String, String>) -> Vec<Notice> {
    let warning = |(key, value): (&String, &String)| {
        Some(notice::network_option_without_effect(&key, &without_effect(driver, key, value)?))
    };
    options.iter().filter_map(warning).collect()
}

/// Whether a network asks for encryption between nodes.
pub fn is_encrypted(driver: &str, options: &BTreeMap<String, String>) -> bool {
    options.get(ENCRYPTED).is_some_and(|value| value != "false") && !crate::model::lan::is_lan_driver(driver)
}

/// The address of [`HOST_BINDING`], unless it stands for all.
pub fn host_binding(options: &BTreeMap<String, String>) -> Option<Ipv4Addr> {
    options.get(HOST_BINDING)?.parse().ok().filter(|address: &Ipv4Addr| !address.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_is_carried_out_or_named() {
        let carried_out = [("", MTU, "1400"), ("bridge", ICC, "false"), ("macvlan", "parent", "eth0")];
        assert!(carried_out.iter().all(|(driver, key, value)| without_effect(driver, key, value).is_none()));
        let named =
            [("", MTU, "big"), ("", ICC, "no"), ("", "parent", "eth0"), ("macvlan", ENCRYPTED, ""), ("", "a", "")];
        assert!(named.iter().all(|(driver, key, value)| without_effect(driver, key, value).is_some()));
    }
}
