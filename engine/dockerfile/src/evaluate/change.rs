//! Single instructions that change the configuration of an existing image: `--change` of an import.

use std::collections::BTreeSet;

use orch_oci::ImageConfig;

use crate::expand::Budget;
use crate::instruction::Kind;
use crate::plan::Lines;
use crate::problem::{Fault, Problem};
use crate::{lex, syntax};

use super::settings;
use super::state::{Scope, State};

/// An instruction that changes only a configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct Change(Kind);

impl Change {
    /// Parses `INSTRUCTION arguments`. There are no variables to replace: `\$` is a dollar sign.
    ///
    /// # Errors
    /// If it is not one instruction, or not one of those that change only the configuration.
    pub fn parse(text: &str) -> Result<Self, Problem> {
        let parts = lex::split(text.as_bytes());
        if let Some(problem) = parts.problems.into_iter().next() {
            return Err(problem);
        }
        let [statement] = parts.statements.as_slice() else {
            return Err(Fault::new("it must be one instruction").at(Lines::default()));
        };
        if statement.text.split_whitespace().nth(1).is_none() {
            return Err(Fault::new("it has no argument").at(statement.lines));
        }
        let kind = syntax::instruction(statement, parts.escape).map_err(|fault| fault.at(statement.lines))?.kind;
        Self::check(kind).map_err(|fault| fault.at(statement.lines))
    }

    fn check(kind: Kind) -> Result<Self, Fault> {
        if matches!(kind, Kind::Maintainer(_) | Kind::Shell(_)) {
            return Err(not_possible());
        }
        let (state, budget) = (State::default(), Budget::default());
        let mut scope = Scope { state: &state, escape: '\\', budget: &budget, unset: BTreeSet::new() };
        // A relative path depends on the configuration.
        let expanded = match kind {
            Kind::Workdir(path) => Some(Kind::Workdir(scope.expand(&path)?)),
            kind => settings::expanded(&kind, &mut scope)?,
        };
        match scope.unset.first() {
            Some(name) => {
                Err(Fault::new(format!("the variable ${name} has no value here")).hint("write \\$ for a dollar sign"))
            }
            None => expanded.map(Self).ok_or_else(not_possible),
        }
    }

    /// Applies it to a configuration.
    pub fn apply(self, config: &mut ImageConfig) {
        let args_escaped = config.args_escaped;
        // A command that is there comes from an earlier change, so an entry point does not clear it.
        let mut state = State::from_config(std::mem::take(config));
        state.has_cmd = true;
        let kind = match self.0 {
            Kind::Workdir(path) => Kind::Workdir(settings::working_dir(&state, path)),
            kind => kind,
        };
        settings::apply(kind, &mut state);
        // Only builds set it.
        *config = ImageConfig { args_escaped, ..state.finished_config() };
    }
}

fn not_possible() -> Fault {
    Fault::new("this instruction cannot change an image").hint(
        "possible are CMD, ENTRYPOINT, ENV, EXPOSE, HEALTHCHECK, LABEL, ONBUILD, STOPSIGNAL, USER, VOLUME, WORKDIR",
    )
}
