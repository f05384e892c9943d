//! Which of the global options apply to which command. The parser takes them everywhere, because Compose does; help shows only these.
//!
//! A command is named by its words, such as `node drain`. In the lists, `snapshot *` means the group and its commands.

use crate::exit::Failure;

/// Commands that show their changes instead of making them with `--dry-run`.
const DRY_RUNS: &str = "up, create, down, start, stop, restart, kill, pause, unpause, rm, lock, rollback, undo, reset, ci, snapshot create, \
    snapshot rm, snapshot restore, snapshot push, snapshot pull, snapshot verify, node add, node drain, cluster rebalance, \
    cluster restore, cluster upgrade";
/// Commands that change nothing, and therefore accept `--dry-run`. So does each `ls`, `ps` and `inspect`.
const READERS: &str = "plan, config, status, why, images, volumes, outdated, port, logs, graph, top, stats, egress *, events, env, \
    version, release *";
/// Commands that change what runs or is stored, or show such a change. They name a context that the user has not typed.
const CHANGES: &str = "up, plan, create, run, watch, ci, build, down, start, stop, restart, kill, pause, unpause, rm, scale, rollback, undo, reset, \
    snapshot create, snapshot restore, snapshot rm, snapshot push, service update, service scale, service rollback, job run, secret create, \
    secret update, secret rm, config create, config update, config rm, volume rm, volume import, volume mv, node drain, node rm, \
    ingress update";
/// Commands that never ask an agent.
const WITHOUT_AGENT: &str = "agent, completion, man, explain, version, graph, context *";
/// Commands that choose services from the stack file.
const WITH_PROFILES: &str = "up, down, plan, config, ps, run, create, start, stop, restart, kill, pause, unpause, rm, scale, graph, pull, \
    push, outdated, build, watch, ci";
const WITH_LOCK_FILE: &str = "up, plan, config, run, create, scale, pull, build, watch, ci";
const WITH_PROGRESS: &str = "up, down, run, create, start, stop, restart, kill, pause, unpause, rm, scale, build, watch, pull, push, ci, \
    rollback, undo, reset, snapshot restore, snapshot push, snapshot pull, snapshot verify, image build, image pull, image push, \
    service update, service scale, service rollback";

/// What help says about a global option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shown {
    No,
    Yes,
    /// As an option of the command itself, with this text.
    As(&'static str),
}

fn is_in(list: &str, command: &str) -> bool {
    let group = command.split(' ').next().unwrap_or_default();
    list.split(", ").any(|entry| entry == command || entry.strip_suffix(" *") == Some(group))
}

/// What the help of a command says about the global option with this long name. `is_list`: the command prints a table.
pub(super) fn shown(option: &str, command: &str, is_list: bool) -> Shown {
    let group = command.split(' ').next().unwrap_or_default();
    let is_of_stack = match group {
        "ls" => false,
        "config" => command == group,
        _ => super::STACK_COMMANDS.contains(&group),
    };
    let applies = match (option, command) {
        ("env-file", "container run" | "container create" | "container exec") => {
            return Shown::As("File with environment variables; repeatable");
        }
        ("host", "context create") => {
            return Shown::As("The host: ssh://[USER@]HOST[:PORT], tcp://HOST[:PORT] or unix://PATH");
        }
        ("quiet", "config") => return Shown::As("Only validate the file"),
        ("quiet", "cluster token") => return Shown::As("Print only the token"),
        ("quiet", _) if is_list => return Shown::As("Print only names or IDs"),
        ("quiet", _) if is_in(WITH_PROGRESS, command) => return Shown::As("Print no progress"),
        ("dry-run", _) if is_in(DRY_RUNS, command) => return Shown::As("Show the changes without making them"),
        ("verbose", "watch" | "up") => return Shown::As("Print each change that `watch` sees"),
        ("copy", _) => is_of_stack || is_in("service *, job *", command),
        ("file" | "project-name" | "project-directory" | "env-file", _) => is_of_stack,
        ("profile", _) => is_in(WITH_PROFILES, command),
        ("locked", _) => is_in(WITH_LOCK_FILE, command),
        ("all-resources", _) => is_in("up, down, plan, config, create", command),
        ("host" | "context", _) => !is_in(WITHOUT_AGENT, command),
        ("progress", _) => is_in(WITH_PROGRESS, command),
        _ => false,
    };
    if applies { Shown::Yes } else { Shown::No }
}

/// Whether a command changes what runs or is stored.
pub fn is_change(command: &str) -> bool {
    is_in(CHANGES, command)
}

/// Whether the global option with this long name applies to a command line, which may go on with arguments.
pub fn takes_option(option: &str, line: &str) -> bool {
    let group = line.split(' ').next().unwrap_or_default();
    // Only `config` has both a meaning of its own and commands.
    let command = if group == "config" { line } else { group };
    shown(option, command, false) == Shown::Yes
}

/// Checks a command that has got `--dry-run`.
///
/// # Errors
/// When the command would ignore the option and make changes.
pub fn check_dry_run(command: &str) -> Result<(), Failure> {
    let is_reader = is_in(READERS, command) || matches!(command.rsplit(' ').next(), Some("ls" | "ps" | "inspect"));
    if is_in(DRY_RUNS, command) || is_reader {
        return Ok(());
    }
    Err(Failure::usage("this command does not support --dry-run; nothing was changed")
        .hint(format!("use it with {DRY_RUNS}; `orch plan` shows what `up` would change, also with `--scale`")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_name_only_commands_that_exist() {
        let root = crate::grammar::help::command("orch");
        let lists = [DRY_RUNS, READERS, CHANGES, WITHOUT_AGENT, WITH_PROFILES, WITH_LOCK_FILE, WITH_PROGRESS];
        for entry in lists.iter().flat_map(|list| list.split(", ")) {
            let found =
                entry.trim_end_matches(" *").split(' ').try_fold(&root, |group, word| group.find_subcommand(word));
            assert!(found.is_some(), "{entry:?}");
        }
    }

    #[test]
    fn dry_run_of_a_group_is_decided_for_each_command() {
        assert!(check_dry_run("config").is_ok() && check_dry_run("config rm").is_err());
        assert!(check_dry_run("node drain").is_ok() && check_dry_run("node rm").is_err());
    }
}
