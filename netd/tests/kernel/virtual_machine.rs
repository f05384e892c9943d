//! Tests that the kernel of a test machine may be unable to run. This program runs them again on Debian's kernel, where a skip fails.

use std::process::Command;

const TESTS: [&str; 4] = [
    "firewall::dropping_chain_of_iptables_legacy_is_reported_as_an_obstacle",
    "lan::ipvlan_uses_the_parents_mac_or_is_refused_with_a_reason",
    "lan::vlan_parent_is_created_and_removed_with_its_last_network",
    "mesh::mesh_works_with_br_netfilter_on",
];

#[test]
fn kernel_features_work_in_a_virtual_machine() {
    let script = tempfile::NamedTempFile::new().unwrap();
    // The machine calls its program `orch`. One test at a time: busybox's modprobe does not wait for a module that is being loaded.
    let text = format!(
        "modprobe -a br_netfilter iptable_filter\nPATH=$CHECK:$PATH orch --test-threads 1 --exact {}\n",
        TESTS.join(" ")
    );
    std::fs::write(script.path(), text).unwrap();
    let mut run = Command::new(orch_test_needs::repository().join("tests/vm/run"));
    let output = run.arg(std::env::current_exe().unwrap()).arg(script.path()).output().unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let all_passed = format!("ok. {} passed", TESTS.len());
    assert!(output.status.success() && stdout.contains(&all_passed), "{stdout}\n{stderr}");
}
