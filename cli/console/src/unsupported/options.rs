//! The options of Docker, buildx and Compose that the grammar does not have, and what becomes of each.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use orch_notice as notice;

use crate::printer;
use Verdict::{Default, NoEffect, Refused, Same};

#[derive(Debug, Clone, Copy)]
enum Verdict {
    /// It asks for what orch does anyway.
    Default,
    /// The grammar has it in this spelling.
    Same(&'static str),
    /// The command runs without it, and warns with this reason.
    NoEffect(&'static str),
    /// The command fails, with a reason and a way out.
    Refused(&'static str, &'static str),
}

const OMIT: &str = "omit the option";
const NOT_IN_CGROUP_V2: &str = "cgroup v2 does not support it";
const ONE_PLATFORM: Verdict =
    Refused("a name stands for one platform's image here", "pull that platform's with `pull --platform`");
const BUILDS: &str = "build prune";

/// The commands (none = all), their options, and the verdict. `=` marks a value, and may have the only one that is meant. The first match
/// counts.
const OPTIONS: &[(&str, &str, Verdict)] = &[
    ("", "--isolation=default --volume-driver=local", Default),
    ("network", "--scope=local --ipam-driver=default", Default),
    ("build", "--call=build", Default),
    ("build", "--call=check", Same("--check")),
    ("commit", "--no-pause", Same("--pause=false")),
    (
        "",
        "--tls --tlsverify --tlscacert= --tlscert= --tlskey=",
        Refused(
            "orch's clients have certificates of their own",
            "`orch context create` names a host with its certificate",
        ),
    ),
    (
        "",
        "--disable-content-trust",
        Refused("orch has no Docker Content Trust", "omit the option; `orch image trust` demands signatures of cosign"),
    ),
    ("", "--verbose", NoEffect("orch has one level of detail")),
    (
        "",
        "--cpu-count= --cpu-percent= --io-maxbandwidth= --io-maxiops= --isolation=",
        Refused("this option is for Windows", OMIT),
    ),
    ("", "--volume-driver=", Refused("only the volume driver `local` is supported", OMIT)),
    (
        "",
        "--storage-opt=",
        Refused(
            "the size of a container's writable layer cannot be limited yet",
            "`--read-only` and `--tmpfs PATH:size=…` limit what it writes",
        ),
    ),
    ("", "--cpu-rt-period= --cpu-rt-runtime=", Refused(NOT_IN_CGROUP_V2, "use `--cpus` or `--cpu-shares`")),
    ("", "--kernel-memory=", Refused(NOT_IN_CGROUP_V2, "`--memory` includes kernel memory")),
    ("exec start", "--detach-keys=", NoEffect("`attach` and `run` take other keys")),
    ("start", "--checkpoint= --checkpoint-dir=", Refused("orch has no checkpoints", OMIT)),
    ("logs", "--details", NoEffect("the lines of a log have no further attributes")),
    ("rm", "-l --link", Refused("a link ends with its container", "recreate the container without it")),
    ("rm rmi", "--no-prune", Default),
    ("push save load rm rmi history inspect", "--platform=", ONE_PLATFORM),
    ("images ls", "--tree", Refused("orch lists images as a table", OMIT)),
    ("ls", "--cluster", Refused("orch has no cluster volumes", "`orch volume ls` lists the volumes of all nodes")),
    ("inspect", "-v", Default),
    // There is one builder, whatever its name.
    (BUILDS, "--builder=", Default),
    (BUILDS, "-D --debug", NoEffect("orch has one level of detail")),
    ("build", "--annotation=", NoEffect("orch writes no annotations into manifests; `--label` sets labels")),
    ("build", "--attest=", NoEffect("orch adds no attestations")),
    ("build", "--cgroup-parent=", NoEffect("steps have the limits of the agent")),
    ("build", "--call=", Refused("orch's builder only builds and checks", "`--check` checks the Dockerfile")),
    (
        "build",
        "--policy=",
        Refused("orch's builder has no source policies", "omit the option; `orch image trust` demands signatures"),
    ),
    ("prune", "--timeout=", NoEffect("orch's builder is part of the agent")),
    ("network", "--ipv4", Default),
    (
        "network",
        "--scope= --ingress",
        Refused("the driver decides whether a network spans nodes", "use `--driver overlay`"),
    ),
    ("network", "--config-only --config-from=", Refused("each network has its own configuration", OMIT)),
    (
        "network",
        "--ipam-driver=",
        Refused("orch chooses addresses itself", "omit the option; `--subnet` and `--ip-range` limit them"),
    ),
    ("network", "--ipam-opt=", NoEffect("orch chooses addresses itself")),
    (
        "connect",
        "--driver-opt=",
        Refused("a further interface has no options", "name the network when you create the container"),
    ),
    (
        "volume",
        "--availability= --group= --limit-bytes= --required-bytes= --scope= --secret= --sharing= --topology-preferred= \
         --topology-required= --type=",
        Refused(
            "orch has no cluster volumes",
            "a named volume of a stack keeps its tasks on the node that has its data",
        ),
    ),
    (
        "",
        "--autolock",
        Refused(
            "`cluster init --autolock` is not supported yet",
            "logs and snapshots are encrypted, with a key that is stored beside them",
        ),
    ),
    (
        "",
        "--data-addr=",
        Refused("`--data-addr` is not supported yet", "overlay tunnels use the address of `--advertise-addr`"),
    ),
];

/// The verdict on an option of this command line, and whether the option has a value.
fn judge(option: &str, value: Option<&str>, arguments: &[String]) -> Option<(Verdict, bool)> {
    let is_meant = |known: &&str| match known.split_once('=') {
        Some((name, only)) => name == option && (only.is_empty() || Some(only) == value),
        None => *known == option,
    };
    // The link joins some commands with their group: `volume-ls`.
    let words = arguments.iter().filter(|word| !word.starts_with('-')).flat_map(|word| word.split('-'));
    let is_typed = |command: &str| words.clone().any(|word| word == command);
    let mut rows = OPTIONS.iter().filter(|(commands, ..)| commands.is_empty() || commands.split(' ').any(is_typed));
    rows.find_map(|(_, options, verdict)| {
        let known = options.split_whitespace().find(is_meant)?;
        Some((*verdict, known.contains('=')))
    })
}

/// The reason and the way out, if this option is refused.
pub(super) fn refusal(option: &str, arguments: &[String]) -> Option<(&'static str, &'static str)> {
    match judge(option, None, arguments)?.0 {
        Refused(reason, instead) => Some((reason, instead)),
        Default | Same(_) | NoEffect(_) => None,
    }
}

/// The command line without the option that clap has refused, if the command runs without it. Prints the warning.
pub fn without_option(arguments: &[OsString], error: &clap::Error) -> Option<Vec<OsString>> {
    let (ErrorKind::UnknownArgument, Some(ContextValue::String(option))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    else {
        return None;
    };
    let typed: Vec<String> = arguments.iter().map(|argument| argument.to_string_lossy().into_owned()).collect();
    let at = typed.iter().position(|word| word.split('=').next() == Some(option))?;
    let value = typed[at].split_once('=').map(|(_, value)| value).or(typed.get(at + 1).map(String::as_str));
    let (verdict, has_value) = judge(option, value, &typed)?;
    let mut instead = Vec::new();
    match verdict {
        Refused(..) => return None,
        // `--ipv4=false` asks for the opposite.
        Default | Same(_) if !has_value && typed[at].split_once('=').is_some_and(|(_, value)| value != "true") => {
            return None;
        }
        Default => {}
        Same(spelling) => instead.push(spelling.into()),
        NoEffect(reason) => printer::say(notice::option_without_effect(&option, &reason)),
    }
    let end = at + 1 + usize::from(has_value && typed[at] == *option);
    Some([&arguments[..at], &instead, arguments.get(end..)?].concat())
}
