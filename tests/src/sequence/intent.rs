//! What a user means by a command, read from its words, and what became of it.

use std::collections::BTreeSet;

use super::stack_file::{FOLDERS, StackFile};
use super::step::Command;

/// Commands that have subcommands.
const GROUPS: &[&str] =
    &["cluster", "container", "image", "job", "network", "node", "secret", "service", "snapshot", "system", "volume"];
/// The options that take a value.
const WITH_VALUE: &[&str] = &[
    "-p",
    "-t",
    "--copy",
    "--profile",
    "--env-file",
    "--from",
    "--ttl",
    "--scale",
    "--wait-timeout",
    "--name",
    "--node",
    "--volume",
    "--env-add",
    "--replicas",
    "--availability",
    "--rmi",
    "--repo",
    "--exit-code-from",
    "--pull",
    "--max-pause",
    "--max",
    "--image",
    "--env-rm",
    "--update-order",
    "--update-failure-action",
    "--constraint-add",
    "--constraint-rm",
];

/// A command line, taken apart.
#[derive(Debug, Clone)]
pub(super) struct Intent {
    /// Such as `down` or `volume rm`.
    pub(super) command: String,
    /// The stack that the user has in mind.
    pub(super) stack: String,
    /// The file in the folder, unless `-p` selects the stack.
    pub(super) file: Option<StackFile>,
    pub(super) operands: Vec<String>,
    /// Each option alone, and with its value: `--name`, `--name solo1`.
    options: BTreeSet<String>,
}

impl Intent {
    pub(super) fn new(command: &Command, file: &StackFile) -> Self {
        let words = command.meaning.as_ref().unwrap_or(&command.words);
        let mut words =
            words.split(' ').filter(|word| !matches!(*word, "" | "compose")).take_while(|word| *word != "--");
        let folder = FOLDERS.iter().find(|(folder, ..)| *folder == command.folder);
        let mut intent = Self {
            command: String::new(),
            stack: folder.map_or("", |(.., stack)| stack).to_owned(),
            file: Some(file.clone()),
            operands: Vec::new(),
            options: BTreeSet::new(),
        };
        while let Some(word) = words.next() {
            if WITH_VALUE.contains(&word) {
                let value = words.next().unwrap_or_default();
                intent.options.extend([word.to_owned(), format!("{word} {value}")]);
                match word {
                    "-p" => (intent.stack, intent.file) = (value.to_owned(), None),
                    // The API knows nothing of the folder's `.env`.
                    "--copy" if value == "-" => intent.stack = file.name.to_owned(),
                    "--copy" => intent.stack = format!("{}-{value}", file.name),
                    _ => {}
                }
            } else if word.starts_with('-') {
                intent.options.insert(word.to_owned());
            } else if intent.command.is_empty() || GROUPS.contains(&intent.command.as_str()) {
                intent.command = format!("{} {word}", intent.command).trim().to_owned();
            } else {
                intent.operands.push(word.to_owned());
            }
        }
        // These name their stack in an operand: `shop_web`.
        if (intent.command.starts_with("service ") || intent.command == "undo")
            && let Some((stack, _)) = intent.operands.first().and_then(|it| it.split_once('_'))
        {
            intent.stack = stack.to_owned();
        }
        intent
    }

    pub(super) fn has(&self, option: &str) -> bool {
        self.options.contains(option)
    }

    pub(super) fn names(&self, operand: &str) -> bool {
        self.operands.iter().any(|it| it == operand)
    }

    /// Whether it names this service, or none.
    pub(super) fn selects(&self, service: &str) -> bool {
        self.operands.is_empty() || self.names(service)
    }

    pub(super) fn has_feature(&self, feature: &str) -> bool {
        self.file.as_ref().is_some_and(|file| file.has(feature))
    }

    pub(super) fn is_restore(&self) -> bool {
        matches!(self.command.as_str(), "undo" | "snapshot restore" | "reset")
    }

    pub(super) fn is_way_back(&self) -> bool {
        self.is_restore() || matches!(self.command.as_str(), "rollback" | "service rollback")
    }

    /// Whether it takes `--dry-run`, and may change a service.
    pub(super) fn has_dry_run(&self) -> bool {
        let commands = "up, create, down, start, stop, restart, kill, pause, unpause, rm, rollback, undo, reset, ci, snapshot restore, \
            node drain, cluster rebalance";
        commands.split(", ").any(|it| it == self.command) && !self.has("--dry-run")
    }

    /// Whether it applies the stack file.
    pub(super) fn applies_file(&self) -> bool {
        matches!(self.command.as_str(), "up" | "create" | "run" | "scale" | "ci")
    }
}

/// How a command has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// With exit code 0, or with a status of a request that answers when it is carried out.
    Succeeded,
    /// The API has accepted it.
    Accepted,
    /// It has printed an error, and no progress.
    Refused,
    Failed,
    /// It or its agent was killed, so its work may continue.
    Interrupted,
}

/// A command that has run.
#[derive(Debug, Clone)]
pub(super) struct Outcome {
    pub(super) command: Command,
    pub(super) intent: Intent,
    pub(super) end: End,
    pub(super) output: String,
}

impl Outcome {
    pub(super) fn has_succeeded(&self) -> bool {
        matches!(self.end, End::Succeeded | End::Accepted)
    }

    /// Whether it has printed a warning or a note with this word. An interrupted command may not have got that far.
    pub(super) fn warns_of(&self, word: &str) -> bool {
        let is_warning = |line: &&str| line.contains("warning") || line.starts_with("note");
        self.end == End::Interrupted || self.output.lines().filter(is_warning).any(|line| line.contains(word))
    }

    /// The part of a transcript for a dry run.
    pub(super) fn warnings_of_dry_run(&self) -> String {
        let lines = self.output.lines().filter(|line| line.starts_with("warning:") || line.starts_with("error:"));
        lines.map(|line| format!("    dry run: {line:.300}\n")).collect()
    }

    pub(super) fn transcript(&self) -> String {
        let lines = self.output.lines().filter(|line| !line.is_empty());
        lines.map(|line| format!("    {line:.300}\n")).chain([format!("    → {:?}\n", self.end)]).collect()
    }
}
