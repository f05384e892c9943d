//! Changes of the rules for signatures.

use std::sync::Arc;

use orch_spec::trust::TrustRule;
use serde::{Deserialize, Serialize};

use crate::operation::Moment;
use crate::state::State;

/// A change of the rules for signatures.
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
        match command {
            TrustCommand::Add(rule) => {
                if Arc::make_mut(&mut self.trust).insert(rule.clone()) {
                    self.event(moment, "trust", "create", &rule.pattern, &rule.pattern, "", &[]);
                }
            }
            TrustCommand::Remove(rules) => {
                for rule in rules {
                    if Arc::make_mut(&mut self.trust).remove(rule) {
                        self.event(moment, "trust", "remove", &rule.pattern, &rule.pattern, "", &[]);
                    }
                }
            }
        }
    }
}
