//! The words, streams and exit codes that scripts expect under the name by which they call orch.

use std::path::Path;

use crate::args::{Command, ContainerCommand, ImageCommand};
use crate::exit::Exit;

/// The version of Docker Compose whose commands and files orch takes. Tools compare it to decide what they may use.
pub const COMPOSE_VERSION: &str = "2.40.0";

/// orch's message, in which `*` is any text, and Compose's, in which `$1` is the first such text.
const MESSAGES: &[(&str, &str)] = &[
    ("external network * (key *) does not exist", "network $1 declared as external, but could not be found"),
    ("external volume * (key *) does not exist", "external volume \"$1\" not found"),
    (
        "service * joins the * namespace of service *, which has no container",
        "cannot share $2 namespace with service $3: container missing",
    ),
    (
        "cannot pull *: * does not have a repository of this name",
        "pull access denied for $1, repository does not exist at $2 or may require 'docker login'",
    ),
    ("--ssh *: no SSH agent is running", "invalid empty ssh agent socket: make sure SSH_AUTH_SOCK is set"),
];

/// Compose's words for the states to which orch adds details.
const COMPOSE_STATES: [&str; 10] =
    ["Waiting", "Started", "Restarting", "Exited", "Error", "Pulling", "Pulled", "Pushing", "Pushed", "Built"];

/// Whose command line this process serves. `main` chooses it, and `Settings` carries it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// `orch`.
    Orch,
    /// `docker`.
    Docker,
    /// `docker compose`.
    ComposePlugin,
    /// `docker-compose`.
    Compose,
}

impl Dialect {
    /// The dialect of the link by which the executable was started.
    pub fn of_executable() -> Self {
        match Path::new(&std::env::args_os().next().unwrap_or_default()) {
            path if path.ends_with("docker") => Self::Docker,
            path if path.ends_with("docker-compose") => Self::Compose,
            _ => Self::Orch,
        }
    }

    /// Whether commands for stacks act as those of Compose do.
    pub fn is_compose(self) -> bool {
        matches!(self, Self::Compose | Self::ComposePlugin)
    }

    /// Whether commands for containers, images and networks act as those of Docker do.
    pub fn is_docker(self) -> bool {
        matches!(self, Self::Docker | Self::ComposePlugin)
    }

    /// The exit code of an invalid command line.
    pub const fn usage_exit(self) -> Exit {
        match self {
            Self::Orch => Exit::Usage,
            Self::Docker => Exit::Code(125),
            Self::Compose | Self::ComposePlugin => Exit::Failed,
        }
    }

    /// The exit codes of a command's failures that become [`Exit::Failed`].
    pub fn merged_exits(self, command: &Command) -> fn(Exit) -> bool {
        match (self, command) {
            (Self::Orch, _) => |_| false,
            (Self::Docker, Command::Image(ImageCommand::Build(_))) => |_| true,
            (Self::Docker, Command::Container(command)) if matches!(&**command, ContainerCommand::Exec(exec) if exec.options.detach) => {
                |_| true
            }
            (Self::Docker, Command::Container(command))
                if matches!(**command, ContainerCommand::Exec(_) | ContainerCommand::Create(_)) =>
            {
                |exit| matches!(exit, Exit::Usage | Exit::Code(125))
            }
            (Self::Docker, _) => |exit| exit == Exit::Usage,
            // Compose has one code for all of its own failures; `exec` passes on that of the runtime.
            (_, Command::Exec(exec)) if !exec.options.detach => |exit| exit == Exit::Code(125),
            (_, Command::Plan(_)) => |_| false,
            _ => |exit| matches!(exit, Exit::Usage | Exit::Deadline | Exit::Code(125..=127)),
        }
    }

    /// The message of an error.
    pub fn error(self, message: String) -> String {
        self.is_compose().then(|| translate(&message)).flatten().unwrap_or(message)
    }

    /// The error of `exec` and `attach` without a container.
    pub fn not_running(self, service: &str, index: Option<u32>) -> String {
        match (self.is_compose(), index) {
            (true, None) => format!("service \"{service}\" is not running"),
            (true, Some(index)) => format!("service \"{service}\" is not running container #{index}"),
            (false, None) => format!("service {service} has no running container"),
            (false, Some(index)) => format!("service {service} has no running container {index}"),
        }
    }

    /// The line of progress for a resource such as `container web-1`.
    pub fn progress_line(self, resource: &str, word: &str) -> String {
        match resource.split_once(' ') {
            _ if !self.is_compose() => format!("{resource}  {word}"),
            Some(("container" | "network" | "volume", _)) => format!(" {}  {}", capital(resource), capital(word)),
            _ => format!(" {}  {}", resource.strip_prefix("image ").unwrap_or(resource), capital(word)),
        }
    }

    /// The event of `--progress json` for a resource. Compose has one word for a state; the rest of orch's text becomes its details.
    pub fn progress_event(self, resource: &str, status: &str, text: &str) -> serde_json::Value {
        if !self.is_compose() {
            return serde_json::json!({"id": resource, "status": status, "text": text});
        }
        let mut event = serde_json::json!({"id": capital(resource), "status": status, "text": capital(text)});
        if let Some((word, details)) = capital(text).split_once([' ', ',', ':'])
            && COMPOSE_STATES.contains(&word)
        {
            event["text"] = word.into();
            event["details"] = details.trim().into();
        }
        event
    }

    /// The first line of `watch`.
    pub fn watching(self, services: &str) -> String {
        format!("{}watching the files of {services}", if self.is_compose() { "Watch enabled: " } else { "" })
    }

    /// The lines of `image load` for one image.
    pub fn loaded(self, id: &str, names: &[String]) -> Vec<String> {
        let word = if self.is_docker() { "Loaded" } else { "loaded" };
        match names {
            [] if self.is_docker() => vec![format!("Loaded image ID: {id}")],
            [] => vec![format!("loaded image: {id}")],
            _ => names.iter().map(|name| format!("{word} image: {name}")).collect(),
        }
    }

    /// Whether the output of containers and their hooks is data for stdout, with their own errors on stderr.
    pub fn keeps_streams(self) -> bool {
        self.is_compose()
    }

    /// The line of `version`.
    pub fn version(self, short: bool, as_json: bool) -> String {
        let orch = env!("CARGO_PKG_VERSION");
        match self.is_compose() {
            true if as_json => serde_json::json!({ "version": format!("v{COMPOSE_VERSION}") }).to_string(),
            true if short => COMPOSE_VERSION.to_owned(),
            true => format!("Docker Compose version v{COMPOSE_VERSION} (orch {orch})"),
            false if as_json => serde_json::json!({ "version": orch, "Version": orch }).to_string(),
            false if short => orch.to_owned(),
            false => format!("orch {orch}"),
        }
    }
}

fn capital(text: &str) -> String {
    text.chars().take(1).flat_map(char::to_uppercase).chain(text.chars().skip(1)).collect()
}

/// Compose's form of a message, if it has one.
fn translate(message: &str) -> Option<String> {
    MESSAGES.iter().find_map(|(pattern, words)| {
        let found = captures(pattern, message)?;
        let mut parts = words.split('$');
        let start = parts.next()?.to_owned();
        parts.try_fold(start, |text, part| {
            let (number, rest) = part.split_at_checked(1)?;
            Some(text + found.get(number.parse::<usize>().ok()? - 1)? + rest)
        })
    })
}

/// The texts that stand for each `*`.
fn captures<'m>(pattern: &str, message: &'m str) -> Option<Vec<&'m str>> {
    let mut literals = pattern.split('*');
    let mut rest = message.strip_prefix(literals.next()?)?;
    let mut found = Vec::new();
    for literal in literals {
        let (text, after) = rest.split_once(literal)?;
        found.push(text);
        rest = after;
    }
    rest.is_empty().then_some(found)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn events_of_compose_have_its_kinds_and_one_word() {
        let event = |dialect: Dialect| dialect.progress_event("container db-1", "Working", "Waiting for seed");
        assert_eq!(
            event(Dialect::Compose),
            json!({"id": "Container db-1", "status": "Working", "text": "Waiting", "details": "for seed"})
        );
        assert_eq!(
            event(Dialect::Orch),
            json!({"id": "container db-1", "status": "Working", "text": "Waiting for seed"})
        );
    }

    #[test]
    fn only_whole_messages_are_translated() {
        let message = "service app joins the network namespace of service $1, which has no container";
        assert_eq!(translate(message).unwrap(), "cannot share network namespace with service $1: container missing");
        assert_eq!(translate(&format!("{message} yet")), None);
        assert_eq!(translate("no such service: app"), None);
    }
}
