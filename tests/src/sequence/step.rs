//! Sequences and their text: the setup in the first line, then a step in each line. `#` begins a comment.

use std::fmt;
use std::str::FromStr;

use nix::sys::signal::Signal;

use super::fault::Fault;

/// The hosts of a sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setup {
    /// `single`: one host that is in no cluster.
    Single,
    /// `cluster`: a cluster of one host, with a client that is bound to the stack `blog`.
    Cluster,
    /// `three`: the same with three managers.
    Three,
}

/// `FOLDER@HOST PROGRAM WORDS… [= MEANING]`.
///
/// The program is `orch`, one of its links, `alice` (the bound client), `api` or `socket` (Docker's). The last two take a method, a path and
/// a body. The meaning is the command of orch that the user has in mind, where the words do not say it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Command {
    pub(super) folder: String,
    pub(super) host: usize,
    pub(super) program: String,
    pub(super) words: String,
    pub(super) meaning: Option<String>,
}

/// What the operator, or a fault, does next. Times are in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// `edit STACK +FEATURE` or `-FEATURE`: changes a stack file.
    Edit { stack: String, change: String },
    /// A command.
    Run(Command),
    /// `rehearse COMMAND`: with `--dry-run` first.
    Rehearse(Command),
    /// `COMMAND || TIME COMMAND`: the second one starts while the first one runs.
    Both(Command, u64, Command),
    /// `busy COMMAND || TIME COMMAND`: the same while a colleague loads a large image, so commands wait for the image store.
    Busy(Command, u64, Command),
    /// `COMMAND |* COMMAND`: the second one is repeated until the first one ends, so it meets each of its phases.
    Throughout(Command, Command),
    /// `kill SIGNAL TIME COMMAND`.
    Kill(Signal, u64, Command),
    /// `crash TIME COMMAND`: the agent of its host is killed, and started again.
    Crash(u64, Command),
    /// `fault KIND COMMAND`: a single host has the fault while the command runs.
    Fault(Fault, Command),
    /// `breakdown KIND`: a single host gets the fault, and its containers crash. Only as the last step.
    Breakdown(Fault),
    /// `lose`: the host of the volume `shop_data` is cut off until the others have given it up.
    Lose,
    /// `outage`: the host of the database of `shop` is cut off until the others list it as down.
    Outage,
    /// `backup`: the operator waits for the next scheduled backup of `shop`.
    Backup,
    /// `ask`: the operator requests the pages through `port-forward`, and runs `status` and `plan`.
    Ask,
    /// `hint`: the command that the last failure has advised.
    Hint,
}

/// What happens on new hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sequence {
    pub(super) setup: Setup,
    pub(super) steps: Vec<Step>,
}

impl Sequence {
    /// Whether its host needs a file system of its own.
    pub(super) fn has_fault_of_disk(&self) -> bool {
        self.steps
            .iter()
            .any(|step| matches!(step, Step::Fault(fault, _) | Step::Breakdown(fault) if fault.is_of_disk()))
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{} {} {}", self.folder, self.host, self.program, self.words)?;
        self.meaning.iter().try_for_each(|meaning| write!(f, " = {meaning}"))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Edit { stack, change } => write!(f, "edit {stack} {change}"),
            Self::Run(command) => write!(f, "{command}"),
            Self::Rehearse(command) => write!(f, "rehearse {command}"),
            Self::Both(first, delay, second) => write!(f, "{first} || {delay} {second}"),
            Self::Busy(first, delay, second) => write!(f, "busy {first} || {delay} {second}"),
            Self::Throughout(command, repeated) => write!(f, "{command} |* {repeated}"),
            Self::Kill(signal, delay, command) => write!(f, "kill {signal} {delay} {command}"),
            Self::Crash(delay, command) => write!(f, "crash {delay} {command}"),
            Self::Fault(fault, command) => write!(f, "fault {fault} {command}"),
            Self::Breakdown(fault) => write!(f, "breakdown {fault}"),
            Self::Lose => f.write_str("lose"),
            Self::Outage => f.write_str("outage"),
            Self::Backup => f.write_str("backup"),
            Self::Ask => f.write_str("ask"),
            Self::Hint => f.write_str("hint"),
        }
    }
}

impl fmt::Display for Sequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", format!("{:?}", self.setup).to_lowercase())?;
        self.steps.iter().try_for_each(|step| writeln!(f, "{step}"))
    }
}

impl Command {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (text, meaning) = text.split_once(" = ").map_or((text, None), |(text, it)| (text, Some(it.to_owned())));
        let (folder, rest) = text.split_once('@')?;
        let (host, rest) = with_number(rest)?;
        let (program, words) = rest.split_once(' ')?;
        Some(Self { folder: folder.to_owned(), host, program: program.to_owned(), words: words.to_owned(), meaning })
    }
}

/// The first word as a value, and the rest.
fn with_number<T: FromStr>(text: &str) -> Option<(T, &str)> {
    let (first, rest) = text.split_once(' ')?;
    Some((first.parse().ok()?, rest))
}

impl Step {
    fn parse(line: &str) -> Option<Self> {
        if let Some((first, rest)) = line.split_once(" || ") {
            let (delay, second) = with_number(rest)?;
            return Some(match first.strip_prefix("busy ") {
                Some(first) => Self::Busy(Command::parse(first)?, delay, Command::parse(second)?),
                None => Self::Both(Command::parse(first)?, delay, Command::parse(second)?),
            });
        }
        if let Some((command, repeated)) = line.split_once(" |* ") {
            return Some(Self::Throughout(Command::parse(command)?, Command::parse(repeated)?));
        }
        Some(match line.split_once(' ').unwrap_or((line, "")) {
            ("edit", rest) => {
                let (stack, change) = rest.split_once(' ')?;
                Self::Edit { stack: stack.to_owned(), change: change.to_owned() }
            }
            ("rehearse", rest) => Self::Rehearse(Command::parse(rest)?),
            ("kill", rest) => {
                let (signal, rest) = with_number(rest)?;
                let (delay, command) = with_number(rest)?;
                Self::Kill(signal, delay, Command::parse(command)?)
            }
            ("crash", rest) => {
                let (delay, command) = with_number(rest)?;
                Self::Crash(delay, Command::parse(command)?)
            }
            ("fault", rest) => {
                let (fault, command) = with_number(rest)?;
                Self::Fault(fault, Command::parse(command)?)
            }
            ("breakdown", fault) => Self::Breakdown(fault.parse().ok()?),
            ("lose", "") => Self::Lose,
            ("outage", "") => Self::Outage,
            ("backup", "") => Self::Backup,
            ("ask", "") => Self::Ask,
            ("hint", "") => Self::Hint,
            _ => Self::Run(Command::parse(line)?),
        })
    }
}

impl FromStr for Setup {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "single" => Ok(Self::Single),
            "cluster" => Ok(Self::Cluster),
            "three" => Ok(Self::Three),
            other => Err(format!("`{other}` is no setup: write `single`, `cluster` or `three`")),
        }
    }
}

impl FromStr for Sequence {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let setup = lines.next().unwrap_or_default().parse()?;
        let steps = lines.map(|line| Step::parse(line).ok_or_else(|| format!("`{line}` is no step")));
        Ok(Self { setup, steps: steps.collect::<Result<_, _>>()? })
    }
}
