//! What a host does without a person: after a pause or a boot, with a wrong clock, and with a wrong file.

use std::sync::atomic::Ordering;
use std::time::Duration;

use nix::sys::signal::Signal;
use orch_tests::host::Host;
use orch_tests::machine::Place;
use orch_tests::wait::{WAIT_TIMEOUT, until};

/// Longer than the time to live that `ci` gives its stack.
const PAUSE: Duration = Duration::from_secs(17);
/// The agent reads its timers well within this time.
const HEAD_START: Duration = Duration::from_secs(1);

#[test]
fn pause_of_the_host_leaves_ci_its_stack() {
    let host = Host::with_busybox();
    host.stack("services: {db: {image: busybox, init: true, command: sleep infinity}}");
    let orch = orch_tests::binary::binary().display().to_string();
    let tests = format!("echo testing; until [ -e end ]; do sleep 0.1; done; {orch} exec -T db true");
    let ci = host.start(&["ci", "--", "sh", "-c", &tests]);
    ci.prints("testing");
    let agent = host.agent().expect("the agent runs");

    ci.signal(Signal::SIGSTOP);
    host.signal(agent, Signal::SIGSTOP);
    std::thread::sleep(PAUSE);
    host.signal(agent, Signal::SIGCONT);
    std::thread::sleep(HEAD_START);
    ci.signal(Signal::SIGCONT);

    host.write("end", "");
    ci.exits_within(WAIT_TIMEOUT).ok();
}

#[test]
fn frozen_agent_ends_its_commands() {
    let host = Host::with_busybox();
    host.stack("services: {db: {image: busybox, init: true, command: sh -c 'echo ready; sleep infinity'}}");
    host.up();
    let logs = host.start(&["logs", "-f"]);
    logs.prints("ready");
    let agent = host.agent().expect("the agent runs");

    host.signal(agent, Signal::SIGSTOP);
    let commands = [host.start(&["status"]), host.start(&["system", "doctor"]), host.start(&["up", "-d"]), logs];
    let outputs = commands.map(|command| command.exits_within(WAIT_TIMEOUT * 3));
    host.signal(agent, Signal::SIGCONT);

    for output in outputs {
        let transcript = output.fails().transcript();
        assert!(transcript.contains("has not answered for"), "{transcript}");
    }
}

#[test]
fn schedules_and_latest_outlive_a_clock_that_was_ahead() {
    let host = Host::with_busybox();
    host.write("password", "correct");
    host.stack(
        "name: shop
x-snapshots: {schedule: 24h, repo: repo, passphrase: password, keep: 1}
services:
  db: {image: busybox, init: true, command: sleep infinity, volumes: ['data:/data']}
  job: {image: busybox, command: 'true', deploy: {mode: replicated-job}, x-schedule: '* * * * *'}
volumes: {data: {}}
secrets: {password: {file: password}}",
    );
    // The agent's next minute begins in three seconds.
    let boot = |days_ahead: i64| {
        host.stop_agent();
        let second = jiff::Timestamp::now().as_second() % 60;
        host.clock_offset_seconds.store(days_ahead * 86_400 + 57 - second, Ordering::Relaxed);
        host.start_agent();
    };
    let backup = || host.orch(&["ls", "--format", "json"]).ok().json()["backup"].clone();
    let runs = || host.orch(&["job", "ls", "job"]).ok().lines().len();

    boot(365);
    host.up();
    until(WAIT_TIMEOUT, "a backup of next year", || backup()["age_seconds"].is_u64());
    let future = backup()["name"].clone();
    host.exec("db", "echo newer >/data/file");
    let earlier_runs = runs();

    boot(0);
    until(WAIT_TIMEOUT, "a backup of today", || backup()["age_seconds"].is_u64() && backup()["name"] != future);
    until(WAIT_TIMEOUT, "the job runs", || runs() > earlier_runs);
    host.exec("db", "rm /data/file");
    host.orch(&["snapshot", "restore", "latest", "--data-only"]).ok();
    assert_eq!(host.exec("db", "cat /data/file").trim(), "newer");
    host.orch(&["snapshot", "ls", "--repo", "repo"]).ok().prints(&[future.as_str().unwrap()]);
}

#[test]
fn scheduled_job_goes_on_after_a_clock_that_was_an_hour_ahead() {
    let host = Host::with_busybox();
    host.stack(
        "services: {job: {image: busybox, command: 'true', deploy: {mode: replicated-job}, x-schedule: '* * * * *'}}",
    );
    let runs = || host.orch(&["job", "ls", "job"]).ok().lines().len();
    boot_with_clock(&host, 3600);
    host.up();
    let earlier_runs = runs();

    boot_with_clock(&host, 0);

    until(WAIT_TIMEOUT, "the job runs", || runs() > earlier_runs);
}

#[test]
fn scheduled_snapshot_fails_while_a_disk_hides_the_folder_that_a_container_writes_to() {
    let host = Host::with_busybox();
    host.stack(
        "x-snapshots: {schedule: 5s, include: [./disk/pg]}
services: {db: {image: busybox, init: true, command: sleep infinity, volumes: ['./disk/pg:/data']}}",
    );
    host.up();
    let disk = host.folder().join("disk").display().to_string();

    host.sh(Place::Host, &format!("mount -t tmpfs none {disk}; mkdir {disk}/pg; echo former >{disk}/pg/rows"));
    host.exec("db", "echo new >/data/rows");

    until(WAIT_TIMEOUT, "status names it", || host.orch(&["status"]).stdout.contains("is no longer at"));
    host.sh(Place::Host, &format!("umount {disk}"));
}

/// A host whose server mounts `source`. Its snapshots include `included`, which only a job mounts.
fn with_included(included: &str, source: &str) -> Host {
    let host = Host::with_busybox();
    host.write("disk/pg/rows", "first");
    host.stack(&format!(
        "x-snapshots: {{include: [{included}]}}
services:
  db: {{image: busybox, init: true, command: sleep infinity, volumes: ['{source}:/data']}}
  setup: {{image: busybox, command: 'true', volumes: ['{included}:/data'], deploy: {{mode: replicated-job}}}}"
    ));
    host.up();
    host
}

#[test]
fn snapshot_of_a_hidden_folder_is_refused_and_the_up_that_helps_only_warns() {
    for (included, source) in [("./disk/pg", "./disk/pg"), ("./disk", "./disk/pg"), ("./disk/pg", "./disk")] {
        let host = with_included(included, source);
        let disk = host.folder().join("disk").display().to_string();
        host.sh(Place::Host, &format!("mount -t tmpfs none {disk}; mkdir {disk}/pg; echo former >{disk}/pg/rows"));
        host.exec("db", "echo new >/data/later");

        host.orch(&["snapshot", "create"]).fails().says(&["is no longer at"]);
        host.orch(&["up", "-d", "--wait", "--snapshot"]).ok().says(&["the snapshot lacks what container"]);
        host.orch(&["snapshot", "create"]).ok();

        host.sh(Place::Host, &format!("umount -l {disk}"));
    }
}

#[test]
fn file_that_an_editor_has_replaced_stops_no_snapshot() {
    let host = with_included("./disk", "./disk/pg/rows");

    host.write("edited", "second");
    std::fs::rename(host.folder().join("edited"), host.folder().join("disk/pg/rows")).unwrap();

    host.orch(&["snapshot", "create"]).ok();
}

fn boot_with_clock(host: &Host, offset_seconds: i64) {
    host.stop_agent();
    host.clock_offset_seconds.store(offset_seconds, Ordering::Relaxed);
    host.start_agent();
}

#[test]
fn latest_is_the_last_backup_whatever_the_clocks_said() {
    let host = Host::with_busybox();
    host.write("password", "correct");
    host.stack(
        "name: shop
x-snapshots: {repo: repo, passphrase: password}
services: {db: {image: busybox, init: true, command: sleep infinity, volumes: ['data:/data']}}
volumes: {data: {}}
secrets: {password: {file: password}}",
    );
    host.up();

    for (name, offset) in [("a", 400 * 86_400), ("b", 0), ("c", 3600), ("d", 0), ("e", -8 * 3600)] {
        boot_with_clock(&host, offset);
        host.exec("db", &format!("echo {name} >/data/file"));
        host.orch(&["snapshot", "create", name]).ok();
        host.orch(&["snapshot", "push", name]).ok();

        boot_with_clock(&host, 0);
        host.exec("db", "rm /data/file");
        host.orch(&["snapshot", "restore", "latest", "--data-only"]).ok();
        assert_eq!(host.exec("db", "cat /data/file").trim(), name);
    }
}

#[test]
fn backups_go_on_after_an_erasure_and_a_backup_under_a_clock_that_was_an_hour_ahead() {
    let host = Host::with_busybox();
    host.write("password", "correct");
    host.stack(
        "name: shop
x-snapshots: {schedule: 24h, repo: repo, passphrase: password}
services: {db: {image: busybox, init: true, command: sleep infinity, volumes: ['data:/data']}}
volumes: {data: {}}
secrets: {password: {file: password}}",
    );
    let backup = || host.orch(&["ls", "--format", "json"]).ok().json()["backup"]["name"].clone();
    let next_backup = |former: &serde_json::Value| {
        until(WAIT_TIMEOUT, "a new backup", || backup().is_string() && backup() != *former);
        backup()
    };

    boot_with_clock(&host, 3600);
    host.up();
    let erased = next_backup(&serde_json::Value::Null);
    host.orch(&["down", "-v", "--erase"]).ok();
    // Its backup must get another name.
    boot_with_clock(&host, 3660);
    host.up();
    let early = next_backup(&erased);

    boot_with_clock(&host, 0);
    let last = next_backup(&early);
    host.orch(&["snapshot", "restore", "latest", "--dry-run"]).ok().says(&[last.as_str().unwrap()]);
}

#[test]
fn container_that_has_exited_before_the_clock_went_back_is_restarted() {
    let host = Host::with_busybox();
    host.stack("services: {db: {image: busybox, init: true, command: sleep infinity, restart: always}}");
    host.up();
    let process = host.process(&host.container("db"));
    host.stop_agent();
    host.kill(process, Signal::SIGKILL);

    boot_with_clock(&host, -8 * 3600);

    host.becomes("db", "it runs again", |container| container["state"] == "running" && container["restarts"] == 1);
}

#[test]
fn boot_starts_a_service_after_its_healthy_dependency() {
    let host = Host::with_busybox();
    host.stack(
        "services:
  db:
    image: busybox
    restart: unless-stopped
    command: sh -c 'sleep 2; exec httpd -f -h /etc'
    stop_grace_period: 0s
    healthcheck: {test: 'wget -qO- http://127.0.0.1/passwd', interval: 200ms, retries: 100}
  app:
    image: busybox
    init: true
    restart: unless-stopped
    command: sh -c 'timeout 1 wget -qO /dev/null http://db/passwd; echo $$? >>/starts; exec sleep infinity'
    depends_on: {db: {condition: service_healthy}}",
    );
    host.up();
    let starts = || host.orch(&["exec", "-T", "app", "cat", "/starts"]).stdout;
    until(WAIT_TIMEOUT, "the first start", || starts() == "0\n");

    host.lose_power();
    host.start_agent();

    until(WAIT_TIMEOUT, "the second start", || starts().lines().count() == 2);
    assert_eq!(starts(), "0\n0\n");
}

#[test]
fn boot_does_not_wait_for_an_optional_dependency_that_is_unhealthy() {
    let host = Host::with_busybox();
    let idle = "image: busybox, init: true, restart: always";
    host.stack(&format!(
        "services:
  cache: {{{idle}, command: sleep infinity, healthcheck: {{test: test ! -e /ill, interval: 200ms, retries: 2}}}}
  app:
    {{{idle}, command: sh -c 'echo >>/starts; exec sleep infinity',
     depends_on: {{cache: {{condition: service_healthy, required: false}}}}}}"
    ));
    host.up();
    host.exec("cache", "touch /ill");

    host.lose_power();
    host.start_agent();

    until(WAIT_TIMEOUT, "the second start", || host.orch(&["exec", "-T", "app", "cat", "/starts"]).stdout == "\n\n");
}

#[test]
fn boot_starts_a_missed_job_after_its_healthy_dependency() {
    let host = Host::with_busybox();
    host.stack(
        "services:
  db:
    image: busybox
    restart: unless-stopped
    command: sh -c 'sleep 2; exec httpd -f -h /etc'
    stop_grace_period: 0s
    healthcheck: {test: 'wget -qO- http://127.0.0.1/passwd', interval: 200ms, retries: 100}
  dump:
    image: busybox
    command: sh -c 'timeout 1 wget -qO /dev/null http://db/passwd; echo $$? >>/out/result'
    volumes: ['./out:/out']
    deploy: {mode: replicated-job}
    x-schedule: '0 * * * *'
    depends_on: {db: {condition: service_healthy}}",
    );
    host.up();

    host.lose_power();
    let to_next_hour = 3600 - jiff::Timestamp::now().as_second() % 3600;
    host.clock_offset_seconds.store(to_next_hour + 60, Ordering::Relaxed);
    host.start_agent();

    let result = || std::fs::read_to_string(host.folder().join("out/result")).unwrap_or_default();
    until(WAIT_TIMEOUT, "the job has run", || !result().is_empty());
    assert!(result().lines().all(|code| code == "0"), "{}", result());
}

#[test]
fn hung_service_is_restarted_only_by_a_deploy_policy_and_why_names_it() {
    let host = Host::with_busybox();
    let worker = "image: busybox, init: true, command: sh -c 'touch /alive; exec sleep infinity',
    healthcheck: {test: test -e /alive, interval: 200ms, retries: 2, start_period: 30s}";
    host.stack(&format!(
        "services:
  plain: {{{worker}, restart: always}}
  healing: {{{worker}, deploy: {{restart_policy: {{condition: any}}}}}}"
    ));
    host.up();

    for service in ["plain", "healing"] {
        host.exec(service, "rm /alive");
    }

    host.becomes("healing", "it is well again", |container| {
        container["restarts"] == 1 && container["health"] == "healthy"
    });
    let hung = host.becomes("plain", "it is unhealthy", |container| container["health"] == "unhealthy");
    assert_eq!(hung["restarts"], 0);
    host.orch(&["why", "plain"]).ok().prints(&["deploy.restart_policy"]);
}

#[test]
fn pause_of_the_agent_fails_no_health_check() {
    let host = Host::with_busybox();
    host.stack(
        "services:
  db:
    image: busybox
    init: true
    command: sleep infinity
    healthcheck: {test: 'sleep 0.5; echo x >>/checks', interval: 1ms, timeout: 3s, retries: 1}
    deploy: {restart_policy: {condition: any}}",
    );
    host.up();
    let (agent, checks) = (host.agent().expect("the agent runs"), || host.exec("db", "cat /checks").len());

    host.signal(agent, Signal::SIGSTOP);
    std::thread::sleep(Duration::from_secs(4));
    host.signal(agent, Signal::SIGCONT);

    let before = checks();
    until(WAIT_TIMEOUT, "further checks have run", || checks() > before + 2);
    assert_eq!(host.container("db")["restarts"], 0);
}

#[test]
fn recovery_that_outlasts_its_start_period_is_not_interrupted() {
    let host = Host::with_busybox();
    host.stack(
        "services:
  db:
    image: busybox
    init: true
    command: sh -c 'rm -f /ready; if [ -e /journal ]; then sleep 2; fi; touch /journal /ready; exec sleep infinity'
    healthcheck: {test: test -e /ready, interval: 200ms, retries: 3}
    deploy: {restart_policy: {condition: any}}",
    );
    host.up();

    host.kill(host.process(&host.container("db")), Signal::SIGKILL);

    host.becomes("db", "it is restarted", |container| container["restarts"] != 0 && container["health"] != "healthy");
    let recovered = host.becomes("db", "it has recovered", |container| container["health"] == "healthy");
    assert_eq!(recovered["restarts"], 1);
}

#[test]
fn agent_of_a_stopped_stack_exits_and_the_next_one_starts_it() {
    let host = Host::with_busybox();
    host.stack("services: {db: {image: busybox, init: true, command: sleep infinity}}");
    host.up();
    host.orch(&["stop"]).ok();
    host.stop_agent();

    host.start_agent_with(&["--idle-exit", "1"]);
    until(WAIT_TIMEOUT, "the agent exits", || host.agents().is_empty());

    host.orch(&["start"]).ok();
    assert_eq!(host.container("db")["state"], "running");
}

#[test]
fn disk_without_inodes_is_named_by_df_and_by_the_doctor() {
    let host = Host::with_busybox();
    host.move_to_small_disk();
    let data = host.data().display().to_string();
    let fill = format!("mount -o remount,nr_inodes=2000 {data}; mkdir {data}/filler; cd {data}/filler");
    host.sh(Place::Host, &format!("{fill}; seq 2000 | xargs touch 2>/dev/null || true"));

    host.orch(&["system", "df"]).ok().prints(&["but only 0 inodes"]);
    let advice = host.orch(&["system", "doctor"]).transcript();
    assert!(advice.contains("free some space") && !advice.contains("ORCH_DATA_DIR"), "{advice}");
}

#[test]
fn file_without_an_end_is_refused_where_a_small_one_belongs() {
    let host = Host::with_busybox();
    host.write("pass", "correct-horse");
    host.stack("services: {web: {build: {context: ., dockerfile: /dev/zero}}}");

    host.orch(&["build"]).fails().says(&["more than 16 MiB"]);
    host.orch(&["image", "build", "-f", "/dev/zero", "."]).fails().says(&["more than 16 MiB"]);
    host.orch(&["secret", "create", "key", "/dev/zero"]).fails().says(&["more than 2 MiB"]);
    let restore = ["cluster", "restore", "--dry-run", "--passphrase-file", "pass", "/dev/zero"];
    host.orch(&restore).fails().says(&["cannot restore /dev/zero"]);
}
