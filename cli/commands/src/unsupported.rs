//! Commands and options of Docker and Compose that orch does not support: each gets an explanation and an alternative instead of a usage
//! error.

use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::exit::{Exit, Failure};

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
    ("", "bridge", "orch does not convert stack files to other formats", "`orch config` prints the merged file"),
    (
        "",
        "alpha",
        "orch does not support Compose's experimental commands",
        "`orch graph` prints the dependency graph, `--dry-run` shows changes without applying them",
    ),
    ("", "commit", "there is no `orch commit`", "use `orch container commit CONTAINER NAME`"),
    ("", "export", "there is no `orch export`", "use `orch container export CONTAINER`"),
    ("", "compose", "there is no `orch compose`", "omit the word: `orch up`, `orch ps`, `orch down`"),
    (
        "",
        "stack",
        "there is no `orch stack`",
        "use the top-level commands: `orch up`, `orch ls`, `orch ps`, `orch down`",
    ),
    ("", "swarm", "there is no `orch swarm`", "see `orch cluster --help`"),
];

const NOT_IN_CGROUP_V2: &str = "cgroup v2 does not support it";

/// Option, explanation, alternative.
const UNSUPPORTED_OPTIONS: &[(&str, &str, &str)] = &[
    ("--disable-content-trust", "orch checks digests, not signatures", "omit the option; NAME@sha256:… pins an image"),
    ("--attach", "stdout and stderr are always attached, except with `-d`", "`-i` keeps standard input open"),
    ("--runtime", "orch has its own runtime and supports no other", "omit the option"),
    ("--volume-driver", "only the volume driver `local` is supported", "omit the option"),
    (
        "--storage-opt",
        "the size of a container's writable layer cannot be limited yet",
        "`--read-only` and `--tmpfs PATH:size=…` limit what it writes",
    ),
    (
        "--use-api-socket",
        "orch does not mount its API socket into containers yet",
        "`-v /run/orch/orch.sock:/run/orch/orch.sock` does; the container then has root access to this host",
    ),
    ("--cpuset-mems", "orch does not pin memory to NUMA nodes yet", "`--cpuset-cpus` pins to CPUs"),
    ("--cpu-rt-period", NOT_IN_CGROUP_V2, "use `--cpus` or `--cpu-shares`"),
    ("--cpu-rt-runtime", NOT_IN_CGROUP_V2, "use `--cpus` or `--cpu-shares`"),
    ("--kernel-memory", NOT_IN_CGROUP_V2, "`--memory` includes kernel memory"),
    ("--memory-swappiness", NOT_IN_CGROUP_V2, "use `--memory-swap` to limit swap"),
    ("--oom-kill-disable", NOT_IN_CGROUP_V2, "use `--oom-score-adj`"),
    ("--blkio-weight-device", "limits per device are supported only in the stack file", "use `blkio_config`"),
    ("--device-read-bps", "limits per device are supported only in the stack file", "use `blkio_config`"),
    ("--device-read-iops", "limits per device are supported only in the stack file", "use `blkio_config`"),
    ("--device-write-bps", "limits per device are supported only in the stack file", "use `blkio_config`"),
    ("--device-write-iops", "limits per device are supported only in the stack file", "use `blkio_config`"),
    ("--link-local-ip", "orch does not assign link-local addresses", "use `--ip` or `--ip6`"),
    (
        "--autolock",
        "`cluster init --autolock` is not supported yet",
        "logs and snapshots are encrypted, with a key that is stored beside them",
    ),
    ("--data-addr", "`--data-addr` is not supported yet", "overlay tunnels use the address of `--advertise-addr`"),
];

/// Explains a usage error of clap that is caused by one of these commands or options.
pub(crate) fn explain(error: &clap::Error, arguments: &[String]) -> Option<Failure> {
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
            let found = known.max_by_key(|known| !known.0.is_empty() && group(known.0))?;
            (found.2, found.3)
        }
        ErrorKind::UnknownArgument => {
            let option = text(ContextKind::InvalidArg)?;
            UNSUPPORTED_OPTIONS.iter().find(|known| known.0 == option).map(|known| (known.1, known.2))?
        }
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
        assert_eq!(explanation("orch commit x").as_deref(), Some("there is no `orch commit`"));
        assert_eq!(
            explanation("orch --host unix:///x image pull --disable-content-trust alpine").as_deref(),
            Some("orch checks digests, not signatures")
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
