//! Changes of the rules for signatures.

use std::sync::Arc;

use orch_spec::trust::TrustRule;
use serde::{Deserialize, Serialize};

use crate::operation::Moment;
use crate::state::State;

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrustCommand {
    /// Adds a signer to those of its pattern.
    Add(TrustRule),
    /// Removes these rules.
    Remove(Vec<TrustRule>),
}

impl State {
    pub(crate) fn change_trust(&mut self, moment: Moment, command: &TrustCommand) {
        let all = Arc::make_mut(&mut self.trust);
        let (action, changed): (_, Vec<_>) = match command {
            TrustCommand::Add(rule) => ("create", Vec::from_iter(all.insert(rule.clone()).then_some(rule))),
            TrustCommand::Remove(rules) => ("remove", rules.iter().filter(|rule| all.remove(rule)).collect()),
        };
        changed.iter().for_each(|rule| self.event(moment, "trust", action, &rule.pattern, &rule.pattern, "", &[]));
    }
}
