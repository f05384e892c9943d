//! Flags with a value, as Docker's and Compose's command lines take them: `--rm=true`, `--detach=false`, `-t=false`.
//!
//! clap's flags take no value. When it refuses one, [`without_value`] writes the flag as clap expects it, so that help texts and the
//! grammar stay free of values.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// The arguments without the value that clap has refused; `None` if the error has another reason.
pub(crate) fn without_value(arguments: &[OsString], error: &clap::Error) -> Option<Vec<OsString>> {
    let named = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.as_str()),
        _ => None,
    };
    let flag = named(ContextKind::InvalidArg)?;
    let (at, value) = match error.kind() {
        ErrorKind::TooManyValues => {
            let value = named(ContextKind::InvalidValue)?;
            let typed = format!("{flag}={value}");
            (arguments.iter().position(|argument| *argument == *typed)?, truth(value)?)
        }
        // clap reads `-t=false` as the flags `-t`, `-=`, …
        ErrorKind::UnknownArgument if flag == "-=" => arguments.iter().enumerate().find_map(|(at, argument)| {
            let (letters, value) = argument.to_str()?.strip_prefix('-')?.split_once('=')?;
            let are_letters = !letters.is_empty() && letters.chars().all(|letter| letter.is_ascii_alphabetic());
            Some((at, truth(value).filter(|_| are_letters)?))
        })?,
        _ => return None,
    };
    let mut rewritten = arguments.to_vec();
    let (name, _) = arguments[at].to_str()?.split_once('=')?;
    let name = match (value, name.starts_with("--")) {
        (true, _) => name,
        (false, true) => "",
        // `-it=false` switches only the last flag off.
        (false, false) => &name[..name.len() - 1],
    };
    if name.trim_start_matches('-').is_empty() {
        rewritten.remove(at);
    } else {
        rewritten[at] = name.into();
    }
    Some(rewritten)
}

/// The spellings that Go's `strconv.ParseBool` takes.
fn truth(value: &str) -> Option<bool> {
    match value {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}
