//! Start, stop, kill, exit codes, pause, memory, removal.

use std::time::Duration;

use orch_engine::config::{ContainerId, InjectedFile, Resources, UserNamespace};
use orch_engine::container::Phase;
use orch_engine::engine::{EngineError, EventKind};
use orch_engine::logs::Stream;

use super::support::{Host, eventually};
use orch_engine::chain;

#[test]
fn a_container_runs_and_its_output_and_exit_code_are_kept() {
    let host = Host::new();
    let events = host.engine().events();
    let config = host.container(&["/bin/sh", "-c", "echo out; echo err >&2; exit 7"]);
    let id = host.start(config);
    let state = host.wait(&id);
    assert_eq!((state.phase, state.exit_code, state.oom_killed, state.pid), (Phase::Exited, Some(7), false, 0));
    assert!(state.started_at.unwrap() <= state.finished_at.unwrap());
    assert_eq!(host.stream(&id, Stream::Stdout), "out\n");
    assert_eq!(host.stream(&id, Stream::Stderr), "err\n");
    host.engine().remove(&id, false, true).unwrap();
    let kinds: Vec<EventKind> =
        std::iter::from_fn(|| events.receive_within(Duration::from_millis(1)).ok()).map(|event| event.kind).collect();
    assert!(
        matches!(
            &kinds[..],
            [EventKind::Created, EventKind::Started { .. }, EventKind::Exited { code: 7, .. }, EventKind::Removed]
        ),
        "{kinds:?}"
    );
    assert!(matches!(host.engine().inspect(&id), Err(EngineError::NotFound { .. })));
}

#[test]
fn exit_codes_match_dockers() {
    let host = Host::new();
    for (args, code) in [
        (&["/bin/true"][..], 0),
        (&["/bin/sh", "-c", "exit 255"], 255),
        (&["/bin/sh", "-c", "kill -TERM $$"], 0),
        (&["/bin/sh", "-c", "sh -c 'kill -9 $$; :'; exit $?"], 137),
    ] {
        // As PID 1 it has no handler for SIGTERM, so the kernel drops it and the shell runs to its end.
        let (state, _) = host.run(host.container(args));
        assert_eq!(state.exit_code, Some(code), "{args:?}");
    }
    for (args, code) in [(&["/no/such"][..], 127), (&["nosuch"], 127), (&["/etc/passwd"], 126)] {
        let config = host.container(args);
        let id = config.id.clone();
        host.engine().create(config).unwrap();
        let error = host.engine().start(&id, None).unwrap_err();
        assert!(
            matches!(error, EngineError::NotStarted { code: its, .. } if its == code),
            "{args:?}: {}",
            chain(&error)
        );
        let state = host.state(&id);
        assert_eq!((state.phase, state.exit_code), (Phase::Created, Some(code)));
        assert!(!state.error.is_empty());
    }
    let mut config = host.container(&["/bin/true"]);
    config.process.user = "nobody-here".to_owned();
    let id = config.id.clone();
    host.engine().create(config).unwrap();
    host.engine().start(&id, None).unwrap_err();
    assert_eq!(host.state(&id).exit_code, Some(125));
}

#[test]
fn short_lived_container_can_be_restarted_repeatedly() {
    let host = Host::new();
    let id = host.start_args(&["/bin/echo", "again"]);
    for _ in 0..20 {
        host.wait(&id);
        host.engine().start(&id, None).unwrap();
    }
    host.wait(&id);
    assert_eq!(host.output(&id), "again\n".repeat(21));
}

#[test]
fn stop_sends_the_stop_signal_and_kills_after_the_timeout() {
    let host = Host::new();
    let mut polite =
        host.container(&["/bin/sh", "-c", "trap 'echo bye; exit 3' USR1; echo up; while :; do sleep 0.05; done"]);
    polite.stop_signal = 10;
    let id = host.start(polite);
    eventually("it is up", || host.output(&id) == "up\n");
    let state = host.engine().stop(&id, None, None).unwrap();
    assert_eq!(state.exit_code, Some(3));
    assert_eq!(host.output(&id), "up\nbye\n");
    // Already stopped: the same result.
    assert_eq!(host.engine().stop(&id, None, None).unwrap(), state);

    let deaf = host.start_args(&["/bin/sh", "-c", "trap '' TERM; echo up; while :; do sleep 0.05; done"]);
    eventually("it is up", || host.output(&deaf) == "up\n");
    let state = host.engine().stop(&deaf, None, Some(0)).unwrap();
    assert_eq!(state.exit_code, Some(137));
}

#[test]
fn signal_reaches_the_first_process_only() {
    let host = Host::new();
    let id = host.start_args(&["/bin/sh", "-c", "trap 'echo got' HUP; echo up; while :; do sleep 0.05; done"]);
    eventually("it is up", || host.output(&id) == "up\n");
    host.engine().kill(&id, libc::SIGHUP).unwrap();
    eventually("it got the signal", || host.output(&id) == "up\ngot\n");
    assert_eq!(host.state(&id).phase, Phase::Running);
    host.engine().kill(&id, libc::SIGKILL).unwrap();
    assert_eq!(host.wait(&id).exit_code, Some(137));
    assert!(matches!(host.engine().kill(&id, 9), Err(EngineError::Phase { .. })));
}

#[test]
fn paused_container_is_frozen_and_can_be_stopped() {
    let host = Host::new();
    let id = host.start_args(&["/bin/sh", "-c", "while :; do echo tick; usleep 2000; done"]);
    eventually("it ticks", || host.output(&id).len() > 20);
    host.engine().pause(&id).unwrap();
    assert_eq!(host.state(&id).phase, Phase::Paused);
    assert!(matches!(host.engine().pause(&id), Err(EngineError::Phase { .. })));
    let mut before = String::new();
    // Output that was in the pipe is still read.
    eventually("its output stands still", || {
        let now = host.output(&id);
        std::mem::replace(&mut before, now.clone()) == now
    });
    std::thread::sleep(Duration::from_millis(50));
    assert_eq!(host.output(&id), before);
    host.engine().unpause(&id).unwrap();
    eventually("it ticks again", || host.output(&id).len() > before.len());
    host.engine().pause(&id).unwrap();
    host.engine().stop(&id, None, Some(0)).unwrap();
    assert_eq!(host.state(&id).exit_code, Some(137));
}

#[test]
fn oom_kill_is_recorded() {
    let host = Host::new();
    let mut config = host.container(&["/bin/sh", "-c", "exec tail /dev/zero"]);
    config.resources = Resources { memory: Some(24 << 20), memory_swap: Some(24 << 20), ..Resources::default() };
    let (state, _) = host.run(config);
    assert_eq!((state.exit_code, state.oom_killed), (Some(137), true));
    // The engine and the other containers keep running.
    let (state, _) = host.run(host.container(&["/bin/true"]));
    assert_eq!((state.exit_code, state.oom_killed), (Some(0), false));
}

#[test]
fn many_simultaneous_exits_are_all_recorded() {
    const CONTAINERS: usize = 60;
    let host = Host::new();
    let ids: Vec<_> = (0..CONTAINERS).map(|_| host.start_args(&["/bin/sleep", "1000"])).collect();
    let begun = std::time::Instant::now();
    for id in &ids {
        host.engine().kill(id, libc::SIGKILL).unwrap();
    }
    for id in &ids {
        assert_eq!(host.wait(id).exit_code, Some(137));
    }
    println!("{CONTAINERS} containers killed and recorded in {:?}", begun.elapsed());
}

#[test]
fn container_names_are_unique_and_validated() {
    let host = Host::new();
    let mut first = host.container(&["/bin/true"]);
    first.name = "web".to_owned();
    let first_id = first.id.clone();
    host.engine().create(first).unwrap();
    let mut second = host.container(&["/bin/true"]);
    second.name = "web".to_owned();
    assert!(matches!(host.engine().create(second.clone()), Err(EngineError::Conflict(_))));
    for bad in ["", "../x", ".hidden", "a/b", "a b", "-x"] {
        second.name = bad.to_owned();
        assert!(matches!(host.engine().create(second.clone()), Err(EngineError::Invalid(_))), "{bad:?}");
    }
    second.name = "api".to_owned();
    host.engine().create(second.clone()).unwrap();
    assert!(matches!(host.engine().rename(&second.id, "web"), Err(EngineError::Conflict(_))));
    host.engine().rename(&first_id, "front").unwrap();
    host.engine().rename(&second.id, "web").unwrap();
    assert_eq!(host.engine().find("web").unwrap(), second.id);
    assert_eq!(host.engine().find("front").unwrap(), first_id);
    assert_eq!(host.engine().find(first_id.short()).unwrap(), first_id);
}

#[test]
fn a_running_container_is_removed_only_by_force() {
    let host = Host::new();
    let id = host.start_args(&["/bin/sleep", "1000"]);
    assert!(matches!(host.engine().remove(&id, false, false), Err(EngineError::Phase { .. })));
    host.engine().remove(&id, true, false).unwrap();
    assert!(host.engine().list().is_empty());
    assert_eq!(host.shims(), Vec::<i32>::new(), "the group's shim has left with its last container");
}

#[test]
fn auto_removed_container_is_removed_on_exit() {
    let host = Host::new();
    let mut config = host.container(&["/bin/true"]);
    config.auto_remove = true;
    host.start(config);
    eventually("it is gone", || host.engine().list().is_empty());
}

#[test]
fn only_ephemeral_containers_skip_syncs() {
    let host = Host::new();
    for is_ephemeral in [true, false] {
        let mut config = host.container(&[
            "/bin/sh",
            "-c",
            "grep -c ' / .*[,=]volatile' /proc/self/mountinfo; echo kept >>/note; cat /note",
        ]);
        config.ephemeral = is_ephemeral;
        let id = host.start(config);
        host.wait(&id);
        host.engine().start(&id, None).unwrap();
        host.wait(&id);
        let volatile = u8::from(is_ephemeral);
        assert_eq!(
            host.output(&id),
            format!("{volatile}\nkept\n{volatile}\nkept\nkept\n"),
            "its own layer is there the next time"
        );
    }
}

/// Unmounting an overlay waits until the host's whole file system is written: no exit of a container may wait for that.
#[test]
fn shim_keeps_a_containers_root_beyond_its_exit() {
    let host = Host::new();
    let staying = host.start_args(&["/bin/sleep", "1000"]);
    let (config, tell) = host.controlled("echo ready; until [ -e /host/end ]; do sleep 0.01; done");
    let id = host.start(config);
    eventually("it runs", || host.output(&id) == "ready\n");
    let device = |path: std::path::PathBuf| nix::sys::stat::stat(&path).map(|found| found.st_dev);
    let root = device(format!("/proc/{}/root", host.state(&id).pid).into()).unwrap();
    let [shim] = host.shims()[..] else { panic!("one shim") };
    let holds = || {
        let descriptors = std::fs::read_dir(format!("/proc/{shim}/fd")).unwrap();
        descriptors.flatten().any(|entry| device(entry.path()) == Ok(root))
    };
    assert!(holds());
    std::fs::write(tell.join("end"), "").unwrap();
    host.wait(&id);
    eventually("its root is released", || !holds());
    assert_eq!(host.shims(), [shim], "for what runs on");
    host.engine().remove(&staying, true, false).unwrap();
}

#[test]
fn secrets_are_kept_in_memory_only() {
    let host = Host::new();
    let mut config = host.container(&[
        "/bin/sh",
        "-c",
        "cat /run/secrets/key; stat -c '%u %g %a' /run/secrets/key; cat /etc/hosts; hostname",
    ]);
    config.hostname = "box".to_owned();
    config.files = vec![InjectedFile {
        target: "/run/secrets/key".to_owned(),
        content: b"s3cr3t-of-this-test\n".to_vec(),
        digest: "d".to_owned(),
        uid: 1000,
        gid: 1000,
        mode: 0o440,
        secret: true,
        of_user: false,
    }];
    let id = host.start(config);
    host.wait(&id);
    let output = host.output(&id);
    assert!(output.starts_with("s3cr3t-of-this-test\n1000 1000 440\n127.0.0.1\tlocalhost\n"), "{output}");
    assert!(output.ends_with("\nbox\n"), "{output}");
    // The container itself writes the log; nothing else is on disk.
    let config = std::fs::read_to_string(host.engine().log_directory(&id).unwrap().join("config.json")).unwrap();
    assert!(!config.contains("s3cr3t"));
    let files = host.config.run_dir.join("files");
    let kind = nix::sys::statfs::statfs(&files).unwrap().filesystem_type();
    assert_eq!(kind, nix::sys::statfs::TMPFS_MAGIC);
}

#[test]
fn concurrent_containers_do_not_remove_each_others_secrets() {
    const AT_ONCE: usize = 8;
    const ROUNDS: usize = 40;
    let host = Host::new();
    let come_and_go = || {
        let mut config = host.container(&["/bin/true"]);
        config.files = vec![InjectedFile {
            target: "/run/secrets/key".to_owned(),
            content: b"s3cr3t".to_vec(),
            digest: "d".to_owned(),
            uid: 0,
            gid: 0,
            mode: 0o400,
            secret: true,
            of_user: false,
        }];
        let id = config.id.clone();
        host.engine().create(config).unwrap();
        let file = host.config.run_dir.join("files").join(&id.0).join("0");
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "s3cr3t");
        assert_eq!(nix::sys::statfs::statfs(&file).unwrap().filesystem_type(), nix::sys::statfs::TMPFS_MAGIC);
        host.engine().remove(&id, false, false).unwrap();
    };
    for _ in 0..ROUNDS {
        std::thread::scope(|scope| (0..AT_ONCE).for_each(|_| drop(scope.spawn(come_and_go))));
    }
    let path = host.config.run_dir.join("files");
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
    assert!(!path.exists() && !mounts.contains(path.to_str().unwrap()), "{mounts}");
}

#[test]
fn unprivileged_process_can_reopen_its_streams() {
    let host = Host::new();
    let mut config = host.container(&["/bin/sh", "-c", "echo one > /dev/stdout; echo two > /proc/self/fd/2; id -u"]);
    config.process.user = "web".to_owned();
    let (state, output) = host.run(config);
    assert_eq!(
        (state.exit_code, output.contains("one\n"), output.contains("two\n"), output.contains("1000\n")),
        (Some(0), true, true, true),
        "{output}"
    );
}

#[test]
fn top_and_stats_show_running_processes() {
    let host = Host::new();
    let id = host.start_args(&["/bin/sh", "-c", "sleep 1000 & echo up; wait"]);
    eventually("it is up", || host.output(&id) == "up\n");
    eventually("both processes are listed", || {
        let processes = host.engine().top(&id).unwrap();
        assert_eq!(processes[0].pid, host.state(&id).pid);
        processes.iter().any(|process| process.command == "sleep 1000" && process.parent == processes[0].pid)
    });
    let stats = host.engine().stats(&id).unwrap();
    assert_eq!(stats.pids, 2);
    assert!(stats.memory > 0);
}

#[test]
fn second_engine_on_a_data_directory_is_refused_with_the_pid() {
    let host = Host::new();
    let error = orch_engine::engine::Engine::open(host.config.clone()).unwrap_err();
    assert!(chain(&error).contains(&format!("pid {}", std::process::id())), "{}", chain(&error));
    let foreign = tempfile::tempdir().unwrap();
    std::fs::write(foreign.path().join("something"), "").unwrap();
    let mut config = host.config.clone();
    config.data_dir = foreign.path().to_owned();
    let error = orch_engine::engine::Engine::open(config.clone()).unwrap_err();
    assert!(chain(&error).contains("not a data directory"), "{}", chain(&error));
    std::fs::remove_file(foreign.path().join("something")).unwrap();
    std::fs::write(foreign.path().join("format"), "orch 99\n").unwrap();
    let error = orch_engine::engine::Engine::open(config).unwrap_err();
    assert!(chain(&error).contains("its format is 99"), "{}", chain(&error));
}

#[test]
fn incomplete_container_directory_is_removed() {
    let mut host = Host::new();
    host.close();
    let half = host.config.data_dir.join("containers/.new-abc");
    std::fs::create_dir_all(half.join("upper/etc")).unwrap();
    let trash = host.config.data_dir.join("trash/old.0");
    std::fs::create_dir_all(trash.join("upper")).unwrap();
    assert!(host.open().list().is_empty());
    assert!(!half.exists());
    eventually("the trash is empty", || !trash.exists());
}

#[test]
fn joined_network_shares_hosts_and_resolv_conf() {
    let host = Host::new();
    let script =
        "echo 'nameserver 10.8.0.1' > /etc/resolv.conf; echo '10.8.0.2 inside' >> /etc/hosts; echo up; sleep 1000";
    let mut owner = host.container(&["/bin/sh", "-c", script]);
    owner.etc_hosts = Some("127.0.0.1 localhost\n".to_owned());
    owner.etc_resolv_conf = Some("nameserver 127.0.0.11\n".to_owned());
    let owner = host.start(owner);
    eventually("it is up", || host.output(&owner) == "up\n");
    let joined = |of: &ContainerId| {
        let mut joined = host.container(&["/bin/sh", "-c", "cat /etc/resolv.conf /etc/hosts"]);
        (joined.hosts_of, joined.resolv_conf_of) = (Some(of.clone()), Some(of.clone()));
        (joined.etc_hosts, joined.etc_resolv_conf) = (Some("own\n".to_owned()), Some("own\n".to_owned()));
        joined
    };
    let expected = "nameserver 10.8.0.1\n127.0.0.1 localhost\n10.8.0.2 inside\n";
    let first = host.start(joined(&owner));
    host.wait(&first);
    assert_eq!(host.output(&first), expected);
    // A container that joins the network of a joined container.
    assert_eq!(host.run(joined(&first)).1, expected);
    host.engine().remove(&owner, true, true).unwrap();
    assert_eq!(host.run(joined(&owner)).1, "own\nown\n");
}

#[test]
fn secret_without_an_owner_belongs_to_the_containers_user() {
    let host = Host::new();
    let secret = |name: &str, of_user| InjectedFile {
        target: format!("/run/secrets/{name}"),
        content: b"s3cr3t\n".to_vec(),
        digest: "d".to_owned(),
        uid: 0,
        gid: 0,
        mode: 0o400,
        secret: true,
        of_user,
    };
    for user_namespace in [UserNamespace::Host, UserNamespace::Auto] {
        let mut config = host.container(&["/bin/sh", "-c", "cd /run/secrets; stat -c %u:%g own other; cat own other"]);
        config.process.user = "web".to_owned();
        config.user_namespace = user_namespace;
        config.files = vec![secret("own", true), secret("other", false)];
        let (_, output) = host.run(config);
        assert!(output.starts_with("1000:1000\n0:0\ns3cr3t\n") && output.contains("denied"), "{output}");
    }
}

#[test]
fn program_runs_only_after_its_network_is_ready() {
    let host = Host::new();
    let config = host.container(&["/bin/echo", "ran"]);
    let id = config.id.clone();
    host.engine().create(config).unwrap();
    let start = |answer: &[u8]| {
        let (ready, mut network) = std::io::pipe().unwrap();
        std::io::Write::write_all(&mut network, answer).unwrap();
        drop(network);
        host.engine().start_with(
            &id,
            orch_engine::engine::StartSettings { network_ready: Some(&ready.into()), ..Default::default() },
        )
    };
    let error = start(b"").unwrap_err();
    assert!(matches!(error, EngineError::NotStarted { code: 125, .. }), "{error}");
    assert_eq!(host.state(&id).phase, Phase::Created);
    start(b"1").unwrap();
    host.wait(&id);
    assert_eq!(host.output(&id), "ran\n");
}

#[test]
fn a_removal_that_began_before_a_container_keeps_its_image() {
    let host = Host::new();
    let (images, used_before) = (host.engine().images(), Default::default());
    let config = host.container(&["/bin/sleep", "600"]);
    let image = config.image_id.clone();
    let id = host.start(config);
    assert_eq!(images.prune(&used_before, true).unwrap().deleted, []);
    assert_eq!(images.remove(&image, &used_before, true).unwrap().deleted, None);
    host.engine().remove(&id, true, true).unwrap();
    assert_eq!(images.prune(&used_before, true).unwrap().deleted.len(), 1);
}
