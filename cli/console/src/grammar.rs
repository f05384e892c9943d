//! Builds the clap command of [`crate::args`] and parses the command line.
//!
//! `-f` and `-p` select the stack's file and name, before and after a stack command (`orch -f a.yaml up`, `orch up -f a.yaml`), except
//! after commands where Docker uses the letter for something else (`logs -f`, `rm -f`, `run -p`). clap's global arguments cannot be
//! overridden per subcommand, so both are added here to every command that leaves the letter free.

pub mod cursor;
mod guesses;
pub mod help;
#[cfg(test)]
mod messages;
pub mod overview;
#[cfg(test)]
mod reference;
mod sections;
mod shared_options;

use std::ffi::OsString;
use std::path::Path;

use clap::error::ErrorKind;
use clap::{ArgAction, ArgMatches, Args, CommandFactory, FromArgMatches, Subcommand};

use crate::args::{Cli, ContainerCommand, EgressCommand, Global, ReleaseCommand, STACK_OPTIONS, SnapshotCommand};
use crate::flag_values;

pub use guesses::guess;
pub use shared_options::{check_dry_run, is_change, takes_option};

/// Commands that work on a stack file.
const STACK_COMMANDS: [&str; 47] = [
    "up",
    "down",
    "plan",
    "config",
    "ps",
    "logs",
    "exec",
    "debug",
    "run",
    "create",
    "start",
    "stop",
    "restart",
    "kill",
    "pause",
    "unpause",
    "rm",
    "attach",
    "port",
    "top",
    "stats",
    "events",
    "cp",
    "wait",
    "scale",
    "images",
    "graph",
    "ls",
    "pull",
    "push",
    "outdated",
    "volumes",
    "build",
    "watch",
    "commit",
    "export",
    "snapshot",
    "undo",
    "ci",
    "env",
    "report",
    "lock",
    "release",
    "rollback",
    "why",
    "port-forward",
    "egress",
];

/// Stack commands that use one of the two letters for something else.
const RESERVED_LETTERS: [(&str, char); 5] =
    [("inspect", 'f'), ("commit", 'p'), ("logs", 'f'), ("rm", 'f'), ("run", 'p')];

/// Flags of Docker and Compose that are always in effect and therefore ignored: `exec` and `run` allocate a terminal if there is one.
const IGNORED_FLAGS: [(&str, char, &str); 2] = [("exec", 't', "tty"), ("run", 't', "tty")];

const FILE_ARGUMENT: &str = "file-after-verb";
const PROJECT_ARGUMENT: &str = "project-name-after-verb";

/// The whole grammar. The arguments of a command are built only when it is used: building all of them takes longer than most commands.
pub fn command() -> clap::Command {
    complete(Cli::command())
}

/// The grammar with only the commands that these words name. clap copies the global options into every command.
fn short_command(words: &[OsString]) -> clap::Command {
    let is_named = |command: &&clap::Command| {
        command.get_all_aliases().chain([command.get_name()]).any(|name| words.iter().any(|word| word == name))
    };
    let short = Global::augment_args(clap::Command::new("orch")).subcommand_required(true);
    if words.get(1).is_some_and(|word| word == "container") {
        let group = clap::Command::new("container").subcommand_required(true);
        let all = ContainerCommand::augment_subcommands(group.clone());
        return complete(short.subcommand(group.subcommands(all.get_subcommands().filter(is_named))));
    }
    complete(short.subcommands(Cli::command().get_subcommands().filter(is_named)))
}

fn complete(all: clap::Command) -> clap::Command {
    // The last occurrence of a repeated option wins, as with Docker: the first one often comes from a shell alias.
    all.args_override_self(true).mut_subcommands(|command| {
        let command = match command.get_name() {
            "snapshot" => group::<SnapshotCommand>(&command),
            "release" => group::<ReleaseCommand>(&command),
            "egress" => group::<EgressCommand>(&command),
            _ => command,
        };
        if STACK_COMMANDS.contains(&command.get_name()) { with_stack_options(command) } else { command }
    })
}

/// A group of stack commands, with the stack options after each. The derived group adds its commands only when it is used.
fn group<Commands: Subcommand>(derived: &clap::Command) -> clap::Command {
    // With `-p`, these commands need no file, and would not notice that a `-f` meant as `--force` has taken a snapshot's name.
    let existing =
        |path: &str| if path == "-" || Path::new(path).exists() { Ok(path.to_owned()) } else { Err("no such file") };
    Commands::augment_subcommands(clap::Command::new(derived.get_name().to_owned()))
        .about(derived.get_about().cloned().unwrap_or_default())
        .long_about(None)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .mut_subcommands(|command| {
            with_stack_options(command).mut_arg(FILE_ARGUMENT, |file| file.value_parser(existing))
        })
}

fn with_stack_options(command: clap::Command) -> clap::Command {
    let free = |letter: char| Some(letter).filter(|letter| !RESERVED_LETTERS.contains(&(command.get_name(), *letter)));
    let file = clap::Arg::new(FILE_ARGUMENT)
        .short(free('f'))
        .long("file")
        .action(ArgAction::Append)
        .value_name("FILE")
        .help_heading(STACK_OPTIONS)
        .help("Stack file; repeat to merge several; `-` reads standard input");
    let project = clap::Arg::new(PROJECT_ARGUMENT)
        .short(free('p'))
        .long("project-name")
        .value_name("NAME")
        .help_heading(STACK_OPTIONS)
        .help("Name of the stack");
    let ignored = IGNORED_FLAGS.into_iter().filter(|(name, ..)| *name == command.get_name());
    let ignored: Vec<_> = ignored
        .map(|(_, letter, word)| clap::Arg::new(word).short(letter).long(word).action(ArgAction::SetTrue).hide(true))
        .collect();
    command.arg(file).arg(project).args(ignored)
}

/// Parses the command line.
///
/// # Errors
/// Those of clap, which can print themselves: usage errors, and also `--help` and `--version`.
pub fn parse<I, T>(arguments: I) -> Result<Cli, clap::Error>
where
    I: IntoIterator<Item = T>,
    T: Into<OsString> + Clone,
{
    let mut arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
    let matches = loop {
        // Help and errors need the whole grammar.
        let short = short_command(&arguments).try_get_matches_from(&arguments);
        match short.or_else(|_| command().try_get_matches_from(&arguments)) {
            Ok(matches) => break matches,
            Err(error) if is_help(&error) => return Err(help_for(&arguments).unwrap_or(error)),
            Err(error) => arguments = rewritten(&arguments, &error).ok_or(error)?,
        }
    };
    let mut cli = Cli::from_arg_matches(&matches)?;
    cli.name = innermost(&matches).0;
    add_stack_options(&mut cli.global, &matches);
    Ok(cli)
}

fn is_help(error: &clap::Error) -> bool {
    matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand)
}

fn help_for(arguments: &[OsString]) -> Option<clap::Error> {
    let executable = Path::new(arguments.first()?).file_name()?.to_string_lossy();
    help::command(&executable).try_get_matches_from(arguments).err()
}

/// The words of the command, such as `node drain`, and its own arguments.
fn innermost(mut matches: &ArgMatches) -> (String, &ArgMatches) {
    let mut words = Vec::new();
    while let Some((word, inner)) = matches.subcommand() {
        words.push(word);
        matches = inner;
    }
    (words.join(" "), matches)
}

/// A command line that clap has refused, in the form that it takes.
pub fn rewritten(arguments: &[OsString], error: &clap::Error) -> Option<Vec<OsString>> {
    flag_values::without_value(arguments, error).or_else(|| crate::unsupported::without_option(arguments, error))
}

fn add_stack_options(global: &mut Global, matches: &ArgMatches) {
    let Some((_, command)) = matches.subcommand() else { return };
    if let Ok(Some(files)) = command.try_get_many::<String>(FILE_ARGUMENT) {
        global.files.extend(files.cloned());
    }
    if let Ok(Some(name)) = command.try_get_one::<String>(PROJECT_ARGUMENT) {
        global.project_name = Some(name.clone());
    }
    add_stack_options(global, command);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Command;

    #[test]
    fn clap_definitions_are_consistent() {
        command().debug_assert();
    }

    #[test]
    fn stack_file_option_works_before_and_after_the_command() {
        let before = parse(["orch", "-f", "a.yaml", "up", "-d"]).unwrap();
        let after = parse(["orch", "up", "-d", "-f", "a.yaml"]).unwrap();
        assert_eq!(before.global.files, ["a.yaml"]);
        assert_eq!(after.global.files, ["a.yaml"]);
    }

    #[test]
    fn stack_name_works_after_each_word_of_a_command() {
        for line in [
            "-p shop snapshot ls",
            "snapshot -p shop ls",
            "snapshot ls -p shop",
            "release ls -p shop",
            "why web -p shop",
        ] {
            let cli = parse(["orch"].into_iter().chain(line.split(' '))).unwrap();
            assert_eq!(cli.global.project_name.as_deref(), Some("shop"), "{line}");
        }
    }

    #[test]
    fn stack_files_work_after_the_second_word_unless_the_letter_is_the_format() {
        let files = |line: &str| parse(line.split(' ')).map(|cli| cli.global.files).ok();
        // Tests run in the crate's folder.
        assert_eq!(
            files("orch snapshot -f a.yaml create --file=Cargo.toml one -f -").unwrap(),
            ["a.yaml", "Cargo.toml", "-"]
        );
        assert_eq!(files("orch snapshot verify -f Cargo.toml -- db psql -f check.sql").unwrap(), ["Cargo.toml"]);
        assert_eq!(files("orch snapshot inspect -f json one").unwrap(), [""; 0]);
        assert_eq!((files("orch snapshot rm -p shop -f one two"), files("orch node ls -f Cargo.toml")), (None, None));
    }

    #[test]
    fn f_after_logs_means_follow() {
        let cli = parse(["orch", "-f", "a.yaml", "logs", "-f", "web"]).unwrap();
        let Command::Logs(logs) = cli.command else { panic!("not logs") };
        assert!(logs.select.follow);
        assert_eq!(logs.services, ["web"]);
        assert_eq!(cli.global.files, ["a.yaml"]);
    }

    #[test]
    fn interactive_and_tty_flags_do_not_consume_the_service_name() {
        for letters in ["-it", "-i", "-t", "-ti", "-iT", "--interactive=true"] {
            let Command::Exec(exec) = parse(["orch", "exec", letters, "db", "sh"]).unwrap().command else { panic!() };
            assert_eq!(
                (exec.service.as_str(), exec.interactive, exec.no_tty),
                ("db", true, letters == "-iT"),
                "{letters}"
            );
            let Command::Run(run) = parse(["orch", "run", letters, "db", "sh"]).unwrap().command else { panic!() };
            assert_eq!((run.words[0].as_str(), run.interactive), ("db", true), "{letters}");
        }
        let Command::Run(run) = parse(["orch", "run", "--interactive=false", "db"]).unwrap().command else { panic!() };
        assert!(!run.interactive);
    }

    #[test]
    fn flags_take_a_truth_value_as_in_docker() {
        let up = |flags: &[&str]| {
            let Command::Up(up) = parse(["orch", "up"].iter().chain(flags)).unwrap().command else { panic!("not up") };
            (up.detach, up.wait)
        };
        assert_eq!(up(&["--detach=true", "--wait=1"]), (true, true));
        assert_eq!(up(&["--detach=false", "--wait=True"]), (false, true));
        assert_eq!(up(&["-d=true"]), (true, false));
        assert_eq!(up(&["-d=false", "--wait=F"]), (false, false));
        let Command::Exec(exec) = parse(["orch", "exec", "-iT=false", "db", "sh", "--x=true"]).unwrap().command else {
            panic!("not exec")
        };
        assert_eq!((exec.no_tty, exec.command), (false, vec!["sh".to_owned(), "--x=true".to_owned()]));
        assert!(parse(["orch", "up", "--detach=perhaps"]).is_err());
        assert!(parse(["orch", "up", "--no-such-flag=true"]).is_err());
    }

    #[test]
    fn options_after_the_exec_service_belong_to_the_command() {
        let cli = parse(["orch", "exec", "-T", "db", "psql", "-U", "app", "-f", "x.sql"]).unwrap();
        let Command::Exec(exec) = cli.command else { panic!("not exec") };
        assert_eq!(exec.command, ["psql", "-U", "app", "-f", "x.sql"]);
        assert!(cli.global.files.is_empty());
    }
}
