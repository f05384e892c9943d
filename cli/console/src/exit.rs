//! Exit codes, and the errors that carry them.

use std::fmt;
use std::process::ExitCode;

/// Exit code of the process. `orch --help` shows the same list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Success.
    Done,
    /// Failed.
    Failed,
    /// Usage error or invalid stack file.
    Usage,
    /// `plan` found changes.
    Changes,
    /// Timeout.
    Deadline,
    /// Exit code of a container, or Docker's code for a failed start.
    Code(i32),
}

impl Exit {
    /// The numeric exit code.
    pub fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Failed => 1,
            Self::Usage => 2,
            Self::Changes => 10,
            Self::Deadline => 124,
            // wait(2): only the low eight bits of an exit status exist.
            Self::Code(code) => u8::try_from(code & 0xff).unwrap_or(1),
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

/// An error with its own exit code and a hint. All other errors exit with [`Exit::Failed`].
#[derive(Debug)]
pub struct Failure {
    /// Exit code.
    pub exit: Exit,
    /// One sentence; empty if the error has already been printed.
    pub message: String,
    /// How to fix it.
    pub hint: String,
    /// More lines.
    pub details: Vec<String>,
    /// The services that have failed, each with the reason.
    pub services: Box<[(String, String)]>,
    /// The service that the message is about, if no container of it has failed.
    pub service: Option<String>,
}

impl Failure {
    /// A failure with this code and message.
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self {
            exit,
            message: message.into(),
            hint: String::new(),
            details: Vec::new(),
            services: Box::default(),
            service: None,
        }
    }

    /// A usage error.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// A failure that has already been printed to stderr.
    pub fn reported(exit: Exit) -> Self {
        Self::new(exit, "")
    }

    /// Adds a hint.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = hint.into();
        self
    }

    /// Puts its subject before the message.
    pub fn about(self, subject: &str) -> Self {
        Self { message: format!("{subject}: {}", self.message), ..self }
    }

    /// Adds more lines.
    pub fn details(mut self, details: Vec<String>) -> Self {
        self.details = details;
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}
