//! The owners of what a start creates: volumes, folders of the host, mount points.

use orch_tests::host::Host;
use orch_tests::host_kind::{HostKind, USER};
use orch_tests::machine::Place;

const IDLE: &str = "init: true, command: sleep infinity";

#[test]
fn new_volume_belongs_to_the_user_of_its_service() {
    let host = Host::with_busybox();
    let dockerfile = "FROM busybox\nRUN echo app:x:700:701::/:/bin/sh >>/etc/passwd && mkdir /empty /full /other \
        && touch /full/file && chown 5:6 /other\nUSER app\n";
    host.write("Dockerfile", dockerfile);
    host.stack(&format!(
        "
services:
  app:
    {{build: ., image: app, {IDLE}, volumes: ['new:/new', /anonymous, 'empty:/empty', 'full:/full', 'other:/other', 'read:/read:ro', 'roots:/roots']}}
  later: {{image: app, pull_policy: never, user: root, {IDLE}, depends_on: [app], volumes: ['empty:/empty']}}
  second: {{image: busybox, user: '800', {IDLE}, depends_on: [app], volumes: ['new:/new']}}
  plain: {{image: busybox, cap_drop: [ALL], {IDLE}, volumes: ['roots:/roots']}}
  prepared:
    {{image: busybox, user: '900:901', {IDLE}, volumes: ['prepared:/data'], pre_start: [{{command: touch /data/file, user: root}}]}}
volumes: {{new: {{}}, empty: {{}}, full: {{}}, other: {{}}, read: {{}}, roots: {{}}, prepared: {{}}}}
"
    ));
    host.orch(&["create"]).ok();
    host.up();
    let owners = host.exec("app", "stat -c '%n %u:%g' /new /anonymous /empty /full /other /read /roots");
    assert_eq!(
        owners,
        "/new 700:701\n/anonymous 700:701\n/empty 700:701\n/full 0:0\n/other 5:6\n/read 0:0\n/roots 0:0"
    );
    assert_eq!(host.exec("prepared", "stat -c %u:%g /data"), "900:901");
    host.exec("app", "touch /new/file /anonymous/file /empty/file");
    host.exec("plain", "touch /roots/file");
}

#[test]
fn folders_and_mount_points_in_a_project_belong_to_its_owner() {
    let host = Host::of_kind(HostKind::Root);
    host.load("busybox");
    host.write("mine/front/index.js", "");
    host.write("mine/settings", "");
    let in_project = |script: &str| host.sh(Place::Host, &format!("cd {}/mine && {script}", host.folder().display()));
    in_project("chown -R 700:701 .");
    let mounts = |name: &str| {
        format!(
            "volumes: ['./mine/front:/app', /app/{name}/modules, './mine/settings:/app/{name}/etc/settings', './mine/{name}/data:/data'], \
             tmpfs: [/app/{name}/tmp], working_dir: /app/{name}/work"
        )
    };
    host.stack(&format!(
        "services:\n  app: {{image: busybox, {IDLE}, user: '700', {}}}\n  copied: {{image: busybox, {IDLE}, {}}}
  plain: {{image: busybox, {IDLE}, cap_drop: [ALL], volumes: ['./mine/plain:/data']}}",
        mounts("a"),
        mounts("b")
    ));
    host.orch(&["create"]).ok();
    host.orch(&["cp", "stack.yaml", "copied:/"]).ok();
    host.up();
    host.exec("app", "touch /data/file && rm /data/file");
    host.exec("plain", "touch /data/file && rm /data/file");
    host.down();
    assert_eq!(in_project("find . ! -user 700"), "");
    assert_eq!(in_project("find . ! -group 701").trim(), "./plain");
    assert_eq!(
        in_project("ls front/a front/b/etc").replace('\n', " ").trim(),
        "front/a: etc modules tmp work  front/b/etc: settings"
    );
}

#[test]
fn own_id_without_keep_id_gets_a_warning_once() {
    let host = Host::of_kind(HostKind::Rootless);
    host.load("busybox");
    let service = |keys: &str| format!("{{image: busybox, {IDLE}, user: '{USER}:{USER}', {keys}}}");
    host.stack(&format!(
        "services: {{writer: {}, reader: {}, kept: {}}}",
        service("volumes: ['.:/work']"),
        service("volumes: ['.:/work:ro']"),
        service("volumes: ['.:/work'], userns_mode: keep-id")
    ));
    let cache = host.folder().join("cache").display().to_string();
    let up = || host.invoke(&["up", "-d"]).env("XDG_CACHE_HOME", &cache).run().ok();
    assert_eq!(up().says(&["service writer cannot write to your files"]).stderr.matches("keep-id").count(), 1);
    assert!(!up().stderr.contains("keep-id"));
    host.orch(&["exec", "writer", "touch", "/work/file"]).fails();
}
