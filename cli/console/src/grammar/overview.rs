//! `orch --help`: the commands in groups, on one screen.

use std::fmt::Write;

/// Commands that get a line each.
const FIRST: [&str; 10] = ["up", "down", "ps", "status", "why", "logs", "exec", "run", "build", "plan"];
/// The others, which are only named.
const GROUPS: [(&str, &str); 7] = [
    ("Control the stack", "create start stop restart kill pause unpause rm scale wait watch attach cp"),
    ("Look at the stack", "config ls images volumes port top stats egress events graph ui debug"),
    ("Releases, data, CI", "release rollback undo snapshot reset commit export ci env report"),
    ("Registries", "pull push outdated lock search login logout"),
    ("Objects of this host", "container image volume network secret system"),
    ("Cluster", "cluster node service task job ingress notify context port-forward"),
    ("orch itself", "agent explain completion man version help"),
];

/// The text. `orch help` has every command and option with its description.
pub fn text() -> String {
    let all = super::command();
    let about = |command: &clap::Command| command.get_about().map(ToString::to_string).unwrap_or_default();
    let mut text = format!("{}\n\nUsage: orch [OPTIONS] <COMMAND>\n\nCommon commands:\n", about(&all));
    // Writing to a string cannot fail.
    for name in FIRST {
        let _ = writeln!(text, "  {name:<7}{}", all.find_subcommand(name).map(about).unwrap_or_default());
    }
    for (title, names) in GROUPS {
        let _ = write!(text, "\n{title}:\n  {names}\n");
    }
    text.push_str("\n-f FILE and -p NAME select the stack. `orch COMMAND --help` describes a command;\n");
    text + "`orch help` lists all commands, the global options and the exit codes.\n"
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn overview_names_every_command_and_fits_a_terminal() {
        let all = crate::grammar::command();
        let commands: BTreeSet<&str> = all.get_subcommands().map(clap::Command::get_name).chain(["help"]).collect();
        let named: BTreeSet<&str> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).chain(FIRST).collect();
        assert_eq!(named, commands);
        assert!(text().lines().count() <= 40 && text().lines().all(|line| line.chars().count() <= 80), "{}", text());
    }
}
