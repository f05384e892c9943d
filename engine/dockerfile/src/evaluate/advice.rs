//! Checks of single instructions where they are evaluated.

use crate::instruction::{Command, Kind, Pair};

use super::state::State;

/// The name of a check, its finding, and the remedy.
pub(super) type Advice = (&'static str, String, String);

/// Warnings about an instruction that is valid but probably a mistake.
pub(super) fn advice(kind: &Kind, state: &State) -> Vec<Advice> {
    match kind {
        Kind::Cmd(Command::Shell(line)) => shell_form("CMD", line, state),
        Kind::Entrypoint(Command::Shell(line)) => shell_form("ENTRYPOINT", line, state),
        Kind::Env(pairs) => {
            let secrets = pairs.iter().filter(|pair| is_secret(&pair.name)).map(|pair| secret("ENV", &pair.name));
            old_form("ENV", pairs).into_iter().chain(secrets).collect()
        }
        Kind::Label(pairs) => old_form("LABEL", pairs).into_iter().collect(),
        Kind::Arg(arguments) => {
            arguments.iter().filter(|(name, _)| is_secret(name)).map(|(name, _)| secret("ARG", name)).collect()
        }
        Kind::Expose(ports) => ports.iter().flat_map(|port| exposed(port)).collect(),
        Kind::Workdir(path) if !state.has_workdir && !path.trim_start_matches(['"', '\'']).starts_with(['/', '$']) => {
            let message = format!("WORKDIR {path} depends on the working directory of the base");
            vec![("WorkdirRelativePath", message, "write an absolute path".into())]
        }
        _ => Vec::new(),
    }
}

fn shell_form(keyword: &str, line: &str, state: &State) -> Vec<Advice> {
    // A stage that sets `SHELL` uses the shell form on purpose.
    if !state.config.shell.is_empty() {
        return Vec::new();
    }
    let message = format!("{keyword} runs in a shell, which may not pass signals on");
    let hint = match line.starts_with('[') {
        true => "it is no valid JSON list: put each string in double quotes".into(),
        false => format!("write {keyword} [\"program\", \"argument\"]"),
    };
    vec![("JSONArgsRecommended", message, hint)]
}

fn old_form(keyword: &str, pairs: &[Pair]) -> Option<Advice> {
    let pair = pairs.iter().find(|pair| pair.is_old_form)?;
    let message = format!("{keyword} {} has no = between name and value", pair.name);
    Some(("LegacyKeyValueFormat", message, format!("write {keyword} {}=…", pair.name)))
}

fn secret(keyword: &str, name: &str) -> Advice {
    let message = format!("{keyword} {name} leaves a secret in the image or its history");
    ("SecretsUsedInArgOrEnv", message, "use RUN --mount=type=secret".into())
}

/// Whether a variable is named like a secret.
pub(super) fn is_secret(name: &str) -> bool {
    const SECRET: [&str; 10] =
        ["apikey", "auth", "credential", "credentials", "key", "password", "pword", "passwd", "secret", "token"];
    const HARMLESS: [&str; 3] = ["public", "file", "version"];
    let has = |words: &[&str]| name.split('_').any(|part| words.iter().any(|word| word.eq_ignore_ascii_case(part)));
    has(&SECRET) && !has(&HARMLESS)
}

fn exposed(port: &str) -> Vec<Advice> {
    let mut advice = Vec::new();
    if port
        .split_once('/')
        .is_some_and(|(_, protocol)| !protocol.contains('$') && protocol.chars().any(char::is_uppercase))
    {
        advice.push(("ExposeProtoCasing", format!("the protocol in {port} is not lower-case"), String::new()));
    }
    // `${name:-80}` has a colon as well.
    if port.contains(':') && !port.contains('$') {
        let message = format!("EXPOSE {port} has an address or port of the host, which means nothing");
        advice.push(("ExposeInvalidFormat", message, "write the container's port alone".into()));
    }
    advice
}
