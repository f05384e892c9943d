//! Commands and options of Docker and Compose that orch does not support: each gets an explanation and an alternative instead of a usage
//! error. [`options`] has the table of options.

mod options;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::exit::{Exit, Failure};

pub use options::without_option;

/// Group (empty for top-level commands), command, explanation, alternative.
const UNSUPPORTED_COMMANDS: &[(&str, &str, &str, &str)] = &[
    (
        "system",
        "events",
        "there is no `system events`",
        "`orch events` in a folder without a stack file shows the events of all stacks",
    ),
    (
        "",
        "publish",
        "orch cannot publish stack files to registries yet",
        "share the file itself; `orch push` pushes the images of services with a `build` section",
    ),
    ("", "bridge", "there is no `orch bridge`", "`orch config --format kubernetes` or `helm` converts the stack file"),
    (
        "",
        "alpha",
        "orch does not support Compose's experimental commands",
        "`orch graph` prints the dependency graph, `--dry-run` shows changes without applying them",
    ),
    ("volume", "update", "orch has no cluster volumes", "`orch volume pin` and `orch volume mv` place a volume"),
    ("", "compose", "there is no `orch compose`", "omit the word: `orch up`, `orch ps`, `orch down`"),
    (
        "",
        "stack",
        "there is no `orch stack`",
        "use the top-level commands: `orch up`, `orch ls`, `orch ps`, `orch down`",
    ),
    ("", "swarm", "there is no `orch swarm`", "see `orch cluster --help`"),
];

/// Explains a usage error of clap that is caused by one of these commands or options.
pub fn explain(error: &clap::Error, arguments: &[String]) -> Option<Failure> {
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.clone()),
        _ => None,
    };
    let (explanation, alternative) = match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let word = text(ContextKind::InvalidSubcommand)?;
            let at = arguments.iter().position(|argument| *argument == word)?;
            let group = |name: &str| arguments[..at].iter().any(|argument| argument == name);
            let known = UNSUPPORTED_COMMANDS.iter().filter(|known| known.1 == word);
            let found =
                known.filter(|known| known.0.is_empty() || group(known.0)).max_by_key(|known| !known.0.is_empty())?;
            (found.2, found.3)
        }
        ErrorKind::UnknownArgument => options::refusal(&text(ContextKind::InvalidArg)?, arguments)?,
        _ => return None,
    };
    Some(Failure::new(Exit::Failed, explanation).hint(alternative))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grammar;

    fn explanation(line: &str) -> Option<String> {
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let error = grammar::parse(&arguments).expect_err("the command line is invalid");
        explain(&error, &arguments).map(|failure| failure.message)
    }

    #[test]
    fn unsupported_commands_are_explained_and_typos_are_not() {
        assert!(explanation("orch swarm").is_some());
        assert_eq!(explanation("orch stack x").as_deref(), Some("there is no `orch stack`"));
        assert_eq!(
            explanation("orch --host unix:///x image pull --disable-content-trust alpine").as_deref(),
            Some("orch has no Docker Content Trust")
        );
        assert!(explanation("orch cluster init --autolock").is_some());
        assert_eq!(explanation("orch bulid"), None);
        assert_eq!(explanation("orch up --bulid"), None);
    }

    #[test]
    fn no_supported_command_is_listed_as_unsupported() {
        for (group, word, ..) in UNSUPPORTED_COMMANDS {
            let mut command = grammar::command();
            command.build();
            let parent = if group.is_empty() { Some(&mut command) } else { command.find_subcommand_mut(group) };
            let parent = parent.unwrap_or_else(|| panic!("no command group {group}"));
            assert!(parent.find_subcommand(word).is_none(), "{group} {word} is supported");
        }
    }
}
