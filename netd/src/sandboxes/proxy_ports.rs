//! Closes the ports of the ingress to internal networks. Their containers reach the host's servers at the gateway address, and the proxy
//! would pass them on to the routes of every stack.
//!
//! The proxy outlives the agent, so the ports have a record.

use std::collections::BTreeSet;

use crate::error::{NetdError, NetdErrors};
use crate::host::record::{self, NetworkRecord};
use crate::host::state::State;
use crate::kernel::nft::Element;
use crate::kernel::nft::ruleset::{self, Set};
use crate::kernel::nft::table::Change;
use crate::sandboxes::Sandboxes;

/// The elements of the nftables table that close these ports to a network, if it is internal.
pub(crate) fn elements(network: &NetworkRecord, ports: &BTreeSet<u16>) -> Vec<(Set, Element)> {
    if !network.config.internal || network.config.lan.is_some() {
        return Vec::new();
    }
    ports.iter().map(|port| (Set::ProxyPorts, ruleset::interface_port(&network.bridge, *port))).collect()
}

/// Those of all networks.
pub(crate) fn all_elements(state: &State, ports: &BTreeSet<u16>) -> Vec<(Set, Element)> {
    state.networks.values().flat_map(|network| elements(&network.record, ports)).collect()
}

impl Sandboxes {
    pub(crate) fn set_proxy_ports(&self, ports: &BTreeSet<u16>) -> Result<(), NetdError> {
        if self.state().proxy_ports == *ports {
            return Ok(());
        }

        let _serialised = self.lock_networks();
        let file = self.host.run_dir.proxy_ports();
        if ports.is_empty() {
            record::remove(&file)?;
        } else {
            self.host.run_dir.create()?;
            record::write(&file, ports)?;
        }

        let change = {
            let state = self.state();
            let [remove, add] = [&state.proxy_ports - ports, ports - &state.proxy_ports];
            Change { remove: all_elements(&state, &remove), add: all_elements(&state, &add) }
        };
        self.host.table().apply(change)?;
        self.state().proxy_ports.clone_from(ports);

        // The record may have been the last thing in the run directory.
        let mut errors = NetdErrors::default();
        if ports.is_empty() && self.state().networks.is_empty() {
            self.clean_up_if_unused(&mut errors);
        }
        errors.into_result().map_err(|mut errors| errors.0.swap_remove(0))
    }
}
