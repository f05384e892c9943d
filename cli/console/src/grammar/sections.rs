//! The order of the options in a long `--help`: the common ones first, and the others under headings.

use clap::Arg;

/// A heading, and the long names of its options in their order. The common options have none.
type Section = (Option<&'static str>, &'static str);

const UP: &[Section] = &[
    (None, "detach wait wait-timeout build watch report format force-recreate remove-orphans no-deps dry-run quiet"),
    (Some("Containers"), "no-recreate always-recreate-deps scale timeout no-start"),
    (Some("Data"), "renew-anon-volumes snapshot from ttl share-binds change-passphrase yes"),
    (Some("Images"), "pull no-build quiet-pull quiet-build"),
    (Some("Releases"), "rollback refuse-consequences"),
    (
        Some("Without -d"),
        "exit-code-from abort-on-container-exit abort-on-container-failure attach no-attach attach-dependencies \
         no-log-prefix no-color timestamps verbose",
    ),
];

const RUN: &[Section] = &[
    (None, "rm detach env no-deps build no-tty entrypoint user workdir volume quiet"),
    (Some("Container"), "name label env-from-file interactive cap-add cap-drop remove-orphans"),
    (Some("Images"), "pull no-build quiet-pull quiet-build"),
    (Some("Network"), "publish service-ports use-aliases"),
];

const CONTAINER_RUN: &[Section] = &[
    (None, "rm detach interactive tty name env env-file volume publish network user workdir entrypoint restart"),
    (
        Some("Process"),
        "init attach detach-keys sig-proxy stop-signal stop-timeout cidfile label label-file annotation log-driver \
         log-opt",
    ),
    (Some("Images"), "pull quiet-pull platform"),
    (Some("Files and devices"), "mount volumes-from tmpfs read-only shm-size device device-cgroup-rule gpus runtime"),
    (
        Some("Network"),
        "publish-all expose network-alias link ip ip6 link-local-ip hostname domainname mac-address add-host dns \
         dns-search dns-option",
    ),
    (
        Some("Limits"),
        "cpus cpuset-cpus cpuset-mems cpu-shares cpu-quota cpu-period memory memory-swap memory-reservation \
         memory-swappiness oom-score-adj oom-kill-disable pids-limit ulimit blkio-weight blkio-weight-device \
         device-read-bps device-write-bps device-read-iops device-write-iops cgroup-parent",
    ),
    (
        Some("Isolation"),
        "cap-add cap-drop security-opt privileged group-add sysctl pid ipc uts cgroupns userns use-api-socket",
    ),
    (
        Some("Health check"),
        "health-cmd health-interval health-timeout health-retries health-start-period health-start-interval \
         no-healthcheck",
    ),
];

const IMAGE_BUILD: &[Section] = &[
    (None, "tag file target build-arg platform pull no-cache push check shell-at quiet"),
    (Some("Steps"), "secret ssh build-context network add-host ulimit shm-size allow"),
    (Some("Cache"), "no-cache-filter cache-from cache-to"),
    (Some("Result"), "label output iidfile metadata-file"),
];

const CONFIG: &[Section] = &[
    (None, "quiet format output with-secrets schema"),
    (Some("Print only"), "services images volumes networks profiles models environment variables hash"),
    (
        Some("Processing"),
        "no-interpolate no-path-resolution no-normalize no-consistency no-env-resolution resolve-image-digests \
         lock-image-digests",
    ),
];

fn sections(command: &str) -> &'static [Section] {
    match command {
        "up" | "ci" | "create" | "plan" => UP,
        "run" => RUN,
        "container run" | "container create" => CONTAINER_RUN,
        "image build" => IMAGE_BUILD,
        "config" => CONFIG,
        _ => &[],
    }
}

/// Gives an option of a command its place, unless it has a heading already.
pub(super) fn placed(arg: Arg, command: &str) -> Arg {
    let Some(long) = arg.get_long().filter(|_| arg.get_help_heading().is_none()) else { return arg };

    for (heading, names) in sections(command) {
        if let Some(position) = names.split(' ').position(|name| name == long) {
            return arg.help_heading(*heading).display_order(position);
        }
    }
    arg
}

#[cfg(test)]
mod tests {
    use clap::Command;

    use super::*;
    use crate::grammar::help;

    /// What a reader takes in at a glance.
    const MAX_COMMON_OPTIONS: usize = 18;

    fn check(command: &Command, name: &str, faults: &mut Vec<String>) {
        let shown = command.get_arguments().filter(|arg| !arg.is_hide_set() && arg.get_help_heading().is_none());
        let common: Vec<&str> = shown.filter_map(Arg::get_long).filter(|long| *long != "help").collect();

        if let Some((_, wanted)) = sections(name).first() {
            let unplaced = common.iter().filter(|long| wanted.split(' ').all(|other| other != **long));
            faults.extend(unplaced.map(|long| format!("{name}: --{long} has no section")));
        } else if common.len() > MAX_COMMON_OPTIONS {
            faults.push(format!("{name}: {} options need sections", common.len()));
        }

        for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
            check(inner, format!("{name} {}", inner.get_name()).trim_start(), faults);
        }
    }

    #[test]
    fn no_command_has_a_long_list_of_options() {
        let mut faults = Vec::new();
        check(&help::command("orch"), "", &mut faults);
        assert_eq!(faults, [""; 0]);
    }

    #[test]
    fn help_of_up_begins_with_the_common_options() {
        let text = crate::grammar::parse(["orch", "up", "--help"]).expect_err("it is help").to_string();
        let places = ["--detach", "--wait ", "--build ", "Data:", "--change-passphrase"].map(|word| text.find(word));
        assert!(places[0].is_some() && places.is_sorted(), "{text}");
    }
}
