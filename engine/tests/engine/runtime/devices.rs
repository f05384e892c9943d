//! Devices with node numbers of their own, and failing hooks.

use super::support::Fixture;
use orch_engine::runtime::{EditedNode, Hook, HookMoment};

fn hook(script: &str, timeout: Option<u32>) -> Hook {
    let args = ["sh", "-c", script].map(str::to_owned).to_vec();
    Hook { moment: HookMoment::CreateContainer, path: "/bin/sh".to_owned(), args, env: Vec::new(), timeout }
}

#[test]
fn failed_hook_aborts_the_start_and_its_output_is_reported() {
    let mut fixture = Fixture::new(&["true"]);
    for (hook, reason) in [
        (hook("echo no card >&2; exit 3", None), "exit code 3: no card"),
        (hook("kill -9 $$", None), "exit code 137"),
        (hook("exec sleep 1000", Some(1)), "it timed out"),
    ] {
        fixture.context.edits.hooks = vec![hook];
        let refusal = fixture.try_start().err().expect("the hook fails");
        assert_eq!(refusal.text, format!("the hook /bin/sh of a device failed: {reason}"));
        assert_eq!(refusal.exit_code, 125);
    }
}

#[test]
fn device_node_belongs_to_the_containers_user_by_default() {
    let mut fixture = Fixture::new(&["stat", "-c", "%u:%g %t:%T %a", "/dev/own", "/dev/given"]);
    fixture.config.process.user = "1000:1001".to_owned();
    let own = EditedNode {
        path: "/dev/own".to_owned(),
        host_path: "/dev/zero".to_owned(),
        kind: None,
        number: None,
        mode: None,
        permissions: "rw".to_owned(),
        uid: None,
        gid: None,
    };
    let given = EditedNode {
        path: "/dev/given".to_owned(),
        host_path: "/no/such/node".to_owned(),
        kind: Some('c'),
        number: Some((1, 7)),
        mode: Some(0o640),
        uid: Some(7),
        gid: Some(8),
        ..own.clone()
    };
    fixture.context.edits.nodes = vec![own, given];
    assert_eq!(fixture.run().stdout, "1000:1001 1:5 666\n7:8 1:7 640\n");
}
