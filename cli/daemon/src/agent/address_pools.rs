//! The host's ranges for networks: those of the agent's option, else those that Docker has.

use anyhow::{Context, Result};
use orch_spec::address_pool::AddressPool;
use serde::Deserialize;

const DOCKER_SETTINGS: &str = "/etc/docker/daemon.json";

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
struct Settings {
    default_address_pools: Option<Vec<Pool>>,
}

#[derive(Deserialize)]
struct Pool {
    #[serde(alias = "Base")]
    base: String,
    #[serde(alias = "Size")]
    size: u8,
}

/// A mistake in Docker's file is only a warning: orch has not asked for that file.
pub(super) fn read(option: &[String]) -> Result<Vec<AddressPool>> {
    let own = option.iter().filter(|text| !text.is_empty()).map(|text| text.parse().map_err(anyhow::Error::msg));
    if !option.is_empty() {
        return own.collect::<Result<_>>().context("read --address-pool (ORCH_ADDRESS_POOLS)");
    }
    Ok(of_docker(&std::fs::read(DOCKER_SETTINGS).unwrap_or_default()).unwrap_or_else(|error| {
        tracing::warn!(file = DOCKER_SETTINGS, error, "ignoring `default-address-pools`");
        Vec::new()
    }))
}

/// Pools of IPv6 are left out: such networks get a prefix of the cluster's own.
fn of_docker(file: &[u8]) -> Result<Vec<AddressPool>, String> {
    let text = String::from_utf8_lossy(file);
    let text = Some(text.trim_start_matches('\u{feff}').trim()).filter(|it| !it.is_empty()).unwrap_or("{}");
    let pools = serde_json::from_str::<Settings>(text).map_err(|error| error.to_string())?.default_address_pools;
    pools
        .iter()
        .flatten()
        .filter(|it| !it.base.contains(':'))
        .map(|it| format!("{}:{}", it.base, it.size).parse())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pools_of_docker_are_read_beside_its_other_settings() {
        let file = "\u{feff}{\"mtu\": 1400,\r\n\"default-address-pools\": [{\"base\": \"fd00::/48\", \"size\": 64}, {\"base\": \"172.29.0.0/16\", \"size\": 26}]}";
        assert_eq!(of_docker(file.as_bytes()), Ok(vec!["172.29.0.0/16:26".parse().unwrap()]));
        assert_eq!([&b""[..], b"{}"].map(of_docker), [Ok(Vec::new()), Ok(Vec::new())]);
        assert!(of_docker(br#"{"default-address-pools": [{"base": "172.29.0.0", "size": 24}]}"#).is_err());
    }
}
