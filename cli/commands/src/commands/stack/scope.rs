//! The services that a command without names acts on: as in Compose, not those of profiles that are off.

use anyhow::Result;
use orch_api::control::{ServiceView, StackView};

use crate::printer;
use crate::settings::Settings;
use crate::stack_file::{self, Declared, Profiles};

/// The services of a stack to act on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Scope {
    /// All of them.
    Whole,
    /// These, which may be none.
    Only(Vec<String>),
}

impl Scope {
    /// The services with these names; without names, those that `profiles` leave on.
    pub(super) fn new(names: &[String], view: &StackView, profiles: Option<&Profiles>) -> Self {
        if !names.is_empty() {
            return Self::Only(names.to_vec());
        }
        let Some(profiles) = profiles else { return Self::Whole };
        let deployed = || view.services.iter().map(|service| &service.name);
        let kept: Vec<&str> = deployed().filter(|name| profiles.off.contains(*name)).map(String::as_str).collect();
        if kept.is_empty() {
            return Self::Whole;
        }
        let kept = kept.join(", ");
        printer::message(&format!("note: the profile of {kept} is off; `--profile '*'` includes all services"));
        Self::Only(deployed().filter(|name| profiles.on.contains(*name)).cloned().collect())
    }
}

/// Whether a deployed service is not in the stack file. A run of a job belongs to its job.
pub(super) fn is_orphan(service: &ServiceView, declared: Option<&Declared>) -> bool {
    let run = service.job.as_ref().and_then(|job| job.run.as_ref());
    declared.is_some_and(|declared| !declared.services.contains(run.map_or(&service.name, |run| &run.job)))
}

/// The names for a request, where none means all; `None` = no service is left.
///
/// # Errors
/// When the stack has profiles and its file cannot be read.
pub(super) async fn names(settings: &Settings, given: Vec<String>) -> Result<Option<Vec<String>>> {
    let profiles = if given.is_empty() { stack_file::profiles(settings)? } else { None };
    let declared = stack_file::declared(settings);
    if declared.is_none() && profiles.is_none() {
        return Ok(Some(given));
    }
    let (stack, client) = (stack_file::name_to_change(settings)?, crate::connect::connect(settings)?);
    let view = client.call(&orch_api::routes::STACK, [&stack], &()).await?;
    if given.is_empty()
        && profiles.is_none()
        && let Some(declared) = &declared
    {
        declared.check_selection(&view)?;
    }
    // A file that cannot be read selects nothing.
    let declared = declared.filter(|declared| !declared.services.is_empty());
    let own = view.services.iter().filter(|service| !is_orphan(service, declared.as_ref()));
    let own: Vec<String> = own.map(|service| service.name.clone()).collect();
    let names = match Scope::new(&given, &view, profiles.as_ref()) {
        Scope::Whole if own.len() == view.services.len() => return Ok(Some(Vec::new())),
        Scope::Whole => own,
        Scope::Only(names) => deployed(names, &view, declared.as_ref()),
    };
    Ok(Some(names).filter(|names| !names.is_empty()))
}

/// The names without those that the file has but the stack does not: there is nothing to do for them. Unknown names stay, and are refused.
pub(super) fn deployed(mut names: Vec<String>, view: &StackView, declared: Option<&Declared>) -> Vec<String> {
    let exists = |name: &String| {
        view.services.iter().any(|it| it.name == *name) || view.tasks.iter().any(|it| it.service == *name)
    };
    names.retain(|name| exists(name) || declared.is_none_or(|declared| !declared.services.contains(name)));
    names
}
