//! Leads from a word that people try as a command to the command that does it.

use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::exit::Failure;
use crate::grammar;

/// Words, and what to do instead. A word that is a command of some group, such as `doctor`, needs no row.
const GUESSES: &[(&str, &str)] = &[
    ("deploy apply", "`orch up -d --wait` deploys the stack; `orch node add` sets up servers for it"),
    (
        "backup backups",
        "`orch snapshot create` and `orch snapshot push` back up the data of a stack; `orch cluster backup` the state of orch",
    ),
    ("restore", "`orch snapshot restore` brings back the data of a stack; `orch cluster restore` the state of orch"),
    (
        "inspect describe",
        "name the kind: `orch container inspect`, `orch service inspect`, `orch image inspect`, `orch volume inspect`; `orch why SERVICE` explains a failure",
    ),
    (
        "prune clean",
        "`orch system prune` removes unused images and stopped containers; `orch volume prune` unused volumes",
    ),
    ("rmi", "use `orch image rm`"),
    ("shell sh ssh", "`orch exec SERVICE sh` opens a shell in a container"),
    ("validate check lint", "`orch config -q` checks the stack file; `orch system doctor` the host"),
    ("diff", "`orch plan` shows what `up` would change; `orch container diff` the changed files of a container"),
    (
        "update",
        "`orch up` applies a changed stack file, and `orch up --pull always` newer images; `orch cluster upgrade` upgrades orch",
    ),
    ("history", "`orch release ls` lists the releases of the stack; `orch image history` the layers of an image"),
    ("destroy delete remove", "`orch down` removes the stack; `orch rm` only its stopped containers"),
    ("list", "`orch ls` lists the stacks; `orch ps` the containers of this one"),
];

/// The answer to a command line whose first command does not exist, or is meant as Docker's.
pub fn guess(error: &clap::Error, arguments: &[String]) -> Option<Failure> {
    missing_command(error, arguments).or_else(|| option_of_docker(error, arguments))
}

/// `orch build -t`: a command for stacks with an option of the command for images or containers that has the same name.
fn option_of_docker(error: &clap::Error, arguments: &[String]) -> Option<Failure> {
    let (ErrorKind::UnknownArgument, Some(ContextValue::String(option))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    else {
        return None;
    };
    let mut root = grammar::command();
    root.build();
    let word = arguments.iter().skip(1).find(|it| root.find_subcommand(it).is_some())?;
    let is_option = |known: &clap::Arg| {
        let short = known.get_short().map(|letter| format!("-{letter}"));
        short.into_iter().chain(known.get_long().map(|name| format!("--{name}"))).any(|name| name == *option)
    };
    let has_option = |group: &&str| {
        let command = root.find_subcommand(group).and_then(|group| group.find_subcommand(word));
        command.is_some_and(|command| command.get_arguments().any(is_option))
    };
    let group = ["image", "container"].into_iter().find(has_option)?;
    let failure = Failure::usage(format!("`orch {word}` acts on the services of a stack, and has no option {option}"));
    Some(failure.hint(format!("`orch {group} {word}` does what `docker {word}` does")))
}

fn missing_command(error: &clap::Error, arguments: &[String]) -> Option<Failure> {
    let (ErrorKind::InvalidSubcommand, Some(ContextValue::String(word))) =
        (error.kind(), error.get(ContextKind::InvalidSubcommand))
    else {
        return None;
    };
    let mut root = grammar::command();
    root.build();
    if arguments.iter().skip(1).take_while(|it| *it != word).any(|it| root.find_subcommand(it).is_some()) {
        return None;
    }
    let groups =
        root.get_subcommands().filter(|group| group.get_name() != "help" && group.find_subcommand(word).is_some());
    let commands: Vec<String> = groups.map(|group| format!("`orch {} {word}`", group.get_name())).collect();
    let hint = match GUESSES.iter().find(|(words, _)| words.split(' ').any(|it| it == word)) {
        Some((_, hint)) => (*hint).to_owned(),
        None if commands.is_empty() => return None,
        None => format!("use {}", commands.join(" or ")),
    };
    Some(Failure::usage(format!("there is no `orch {word}`")).hint(hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hint(line: &str) -> Option<String> {
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        guess(&grammar::parse(&arguments).expect_err("the command line is invalid"), &arguments).map(|it| it.hint)
    }

    #[test]
    fn command_without_its_group_leads_to_each_group_that_has_it() {
        assert_eq!(hint("orch doctor").unwrap(), "use `orch system doctor`");
        assert_eq!(hint("orch --context prod df").unwrap(), "use `orch system df`");
        assert_eq!(hint("orch info").unwrap(), "use `orch cluster info` or `orch system info`");
        assert_eq!(hint("orch rmi nginx").unwrap(), "use `orch image rm`");
        assert_eq!((hint("orch bulid"), hint("orch image doctor")), (None, None));
    }

    #[test]
    fn option_of_docker_leads_to_the_command_that_has_it() {
        assert_eq!(hint("orch build -t x .").unwrap(), "`orch image build` does what `docker build` does");
        assert_eq!(hint("orch run --network a b").unwrap(), "`orch container run` does what `docker run` does");
        assert_eq!((hint("orch build --nope"), hint("orch image pull -t")), (None, None));
    }

    #[test]
    fn guesses_are_no_commands_and_name_only_commands() {
        let root = grammar::help::command("orch");
        for (words, hint) in GUESSES {
            assert!(words.split(' ').all(|word| root.find_subcommand(word).is_none()), "{words}");
            for line in hint.split('`').skip(1).step_by(2) {
                let mut names = line.split(' ').skip(1).take_while(|word| word.starts_with(char::is_lowercase));
                assert!(names.try_fold(&root, |group, word| group.find_subcommand(word)).is_some(), "{line}");
            }
        }
    }
}
