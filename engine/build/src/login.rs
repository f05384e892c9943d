//! Logins for git servers and downloads, from the secrets of a build.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use orch_dockerfile::login::{self, LoginForm};
use orch_dockerfile::plan::CopySource;

use crate::error::StepFailure;

/// The value of `Authorization` for a source, if the build has a secret for it.
pub(crate) fn authorization(
    source: &CopySource,
    secrets: &BTreeMap<String, Vec<u8>>,
) -> Result<Option<String>, StepFailure> {
    for (name, form) in login::secrets(source) {
        // Files end in a line break, and CI systems pass an empty secret where they have none.
        let Some(secret) = secrets.get(&name).map(|secret| secret.trim_ascii()).filter(|secret| !secret.is_empty())
        else {
            continue;
        };
        let Some(secret) = str::from_utf8(secret).ok().filter(|secret| !secret.contains(char::is_control)) else {
            return Err(StepFailure::new(format!("the secret {name} is not one line of text")));
        };
        return Ok(Some(match form {
            LoginForm::Header => secret.to_owned(),
            LoginForm::Bearer => format!("Bearer {secret}"),
            LoginForm::Password => format!("Basic {}", STANDARD.encode(format!("x-access-token:{secret}"))),
        }));
    }
    Ok(None)
}
