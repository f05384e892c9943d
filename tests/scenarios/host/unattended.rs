//! What a host does without a person: after a pause, on a full disk, and with a wrong file.

use std::time::Duration;

use nix::sys::signal::Signal;
use orch_tests::host::Host;
use orch_tests::machine::Place;
use orch_tests::wait::WAIT_TIMEOUT;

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
