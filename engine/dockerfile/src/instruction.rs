//! Instructions with their arguments in parts. Variables are not replaced yet.

use orch_oci::Healthcheck;

use crate::heredoc::Document;
use crate::plan::{Lines, Network};

/// An instruction.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Instruction {
    pub(crate) lines: Lines,
    /// As written.
    pub(crate) keyword: String,
    /// All of it on one line.
    pub(crate) text: String,
    pub(crate) kind: Kind,
}

/// The kinds of instructions, with their arguments.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Kind {
    Add(Transfer),
    Arg(Vec<(String, Option<String>)>),
    Cmd(Command),
    Copy(Transfer),
    Entrypoint(Command),
    Env(Vec<Pair>),
    Expose(Vec<String>),
    From(From),
    Healthcheck(Healthcheck),
    Label(Vec<Pair>),
    Maintainer(String),
    /// The instruction as text, with its here-documents.
    Onbuild(String),
    Run(Run),
    Shell(Vec<String>),
    StopSignal(String),
    User(String),
    Volume(Vec<String>),
    Workdir(String),
}

/// `name=value`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Pair {
    pub(crate) name: String,
    pub(crate) value: String,
    /// The old form `name value`.
    pub(crate) is_old_form: bool,
}

/// A command line.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Command {
    /// A JSON list.
    Exec(Vec<String>),
    /// A line for the shell.
    Shell(String),
}

/// `FROM`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct From {
    pub(crate) base: String,
    /// The word `AS`, as written, and the name.
    pub(crate) name: Option<(String, String)>,
    pub(crate) platform: Option<String>,
}

/// `COPY` and `ADD`.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Transfer {
    pub(crate) sources: Vec<String>,
    pub(crate) documents: Vec<Document>,
    pub(crate) destination: String,
    pub(crate) from: Option<String>,
    pub(crate) chown: String,
    pub(crate) chmod: String,
    pub(crate) link: bool,
    pub(crate) parents: bool,
    pub(crate) exclude: Vec<String>,
    pub(crate) checksum: String,
    pub(crate) unpack: Option<bool>,
    pub(crate) keep_git_dir: Option<bool>,
}

/// The options of a `--mount`, `(name, value)`, with lower-case names.
pub(crate) type MountOptions = Vec<(String, Option<String>)>;

/// `RUN`.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Run {
    pub(crate) command: Command,
    pub(crate) documents: Vec<Document>,
    pub(crate) mounts: Vec<MountOptions>,
    pub(crate) network: Network,
    pub(crate) privileged: bool,
}

/// A stage as written.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct StageText {
    pub(crate) lines: Lines,
    /// The word `FROM`, as written.
    pub(crate) keyword: String,
    pub(crate) from: From,
    pub(crate) instructions: Vec<Instruction>,
}

impl StageText {
    /// The lower-case name.
    pub(crate) fn name(&self) -> Option<String> {
        self.from.name.as_ref().map(|(_, name)| name.to_lowercase())
    }
}
