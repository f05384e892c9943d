//! The next step of each problem works as it is typed, in a folder without the stack's file.

use std::collections::BTreeSet;

use orch_notice::{Level, SUBJECTS, shell_word};
use orch_tests::binary::binary;
use orch_tests::host::Host;

const STACK: &str = "name: shop
x-snapshots: {schedule: 24h, repo: REPO, passphrase: word}
services:
  web: {image: busybox, init: true, command: sleep infinity, environment: [V=VERSION], volumes: ['data:/data']}
  report: {image: busybox, command: 'true', deploy: {mode: replicated-job}, x-schedule: '@yearly'}
volumes: {data: {}}
secrets: {word: {file: ../FILE}}";

/// The steps for problems that only a cluster has.
const OF_CLUSTERS: [&str; 3] = ["orch cluster backup", "orch cluster encryption", "orch node promote {worker}"];
/// It needs a receiver.
const OF_RECEIVERS: &str = "orch notify test {name}";

#[test]
fn next_step_of_each_problem_works_in_another_folder() {
    let host = Host::with_busybox();
    let repo = host.folder().join("repo").display().to_string();
    host.write("FILE", "content");
    for version in ["1", "2"] {
        host.write("it's $here/stack.yaml", &STACK.replace("REPO", &repo).replace("VERSION", version));
        host.orch(&["-f", "it's $here/stack.yaml", "up", "-d", "--wait"]).ok();
    }
    let backup = host.orch(&["-p", "shop", "snapshot", "create"]).ok();
    host.orch(&["-p", "shop", "snapshot", "push", backup.text()]).ok();
    host.orch(&["secret", "create", "token", "FILE"]).ok();

    let file = shell_word(&host.folder().join("it's $here/stack.yaml").display().to_string());
    let facts = [
        ("{stack}", "shop"),
        ("{service}", "web"),
        ("{job}", "report"),
        ("{first}", "shop/web"),
        ("{volume}", "shop_data"),
        ("{kind}", "secret"),
        ("{name}", "token"),
        ("{nodes}", " -f"),
        ("{files}", &file),
    ];

    let mut seen = BTreeSet::from_iter(OF_CLUSTERS.into_iter().chain([OF_RECEIVERS]));
    for kind in SUBJECTS.iter().flat_map(|(_, kinds)| *kinds).filter(|kind| kind.level == Level::Problem) {
        if seen.insert(kind.next_step) {
            let step = facts.iter().fold(kind.next_step.to_owned(), |step, (fact, value)| step.replace(fact, value));
            host.bash(&format!("orch() {{ {} \"$@\"; }}; {step}", binary().display())).run().ok();
        }
    }
    host.orch(&["-p", "shop", "down", "-v", "-t", "0"]).ok();
}
