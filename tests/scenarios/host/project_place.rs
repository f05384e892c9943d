//! Which stack and which host the folder of a project means.

use std::sync::atomic::Ordering;

use orch_tests::host::{Host, RUN};
use orch_tests::output::Output;

const STACK: &str = "name: shop
services: {db: {image: busybox, init: true, command: sleep infinity, volumes: ['data:/data']}}
volumes: {data: {}}";

/// A host with [`STACK`] in each of these folders.
fn host_with(folders: &[&str]) -> Host {
    let host = Host::with_busybox();
    for folder in folders {
        host.write(&format!("{folder}/compose.yaml"), STACK);
    }
    host
}

fn orch(host: &Host, folder: &str, arguments: &[&str]) -> Output {
    host.invoke(arguments).folder(&host.folder().join(folder)).run()
}

fn set_origin(host: &Host, folder: &str, url: &str) {
    host.bash(&format!("git init -q {folder} && git -C {folder} remote add origin {url}")).run().ok();
}

#[test]
fn no_command_replaces_or_removes_the_stack_of_another_project() {
    let host = host_with(&["acme"]);
    host.orch(&["image", "tag", "busybox", "mysql"]).ok();
    host.write("globex/compose.yaml", &STACK.replace("busybox", "mysql"));
    orch(&host, "acme", &["up", "-d"]).ok();
    let refusal = ["stack shop belongs to another project", "acme/compose.yaml", "-p NAME", "up --yes"];

    for command in [&["up", "-d"][..], &["-p", "shop", "up", "-d"], &["create"], &["run", "db", "true"], &["plan"]] {
        orch(&host, "globex", command).fails().says(&refusal);
    }
    orch(&host, "globex", &["build"]).fails().says(&refusal);
    orch(&host, "acme", &["snapshot", "create", "seed"]).ok();
    let removals = ["down -v", "down", "rm -fsv", "stop", "kill", "scale db=0", "exec -T db true", "rollback"];
    let of_data = ["reset seed", "undo", "snapshot rm seed", "snapshot create --force seed", "snapshot restore seed"];
    for command in removals.into_iter().chain(of_data) {
        let words: Vec<&str> = command.split(' ').collect();
        orch(&host, "globex", &words).fails().says(&["stack shop stays", "acme/compose.yaml", "-p shop"]);
    }
    orch(&host, "globex", &["-p", "shop", "snapshot", "rm", "seed"]).ok();
    orch(&host, "acme", &["exec", "-T", "db", "true"]).ok();
    orch(&host, "globex", &["-p", "globex", "up", "-d"]).ok();
    orch(&host, "acme", &["down"]).ok();
    orch(&host, "globex", &["up", "-d"]).fails().says(&refusal);

    orch(&host, "globex", &["up", "-d", "--yes"]).ok();
    orch(&host, "globex", &["up", "-d"]).ok();
    orch(&host, "acme", &["up", "-d"]).fails().says(&["globex/compose.yaml"]);
    orch(&host, "globex", &["down", "-v"]).ok();
    orch(&host, "acme", &["up", "-d"]).ok();
}

#[test]
fn without_git_only_a_sign_of_another_project_refuses() {
    let host = host_with(&["admin"]);
    host.orch(&["image", "tag", "busybox", "busybox:2"]).ok();
    let with_web =
        STACK.replace("services: {", "services: {web: {image: busybox, init: true, command: sleep infinity}, ");
    host.write("job/compose.yaml", &with_web.replace("busybox", "busybox:2"));
    host.write("wiki/compose.yaml", &with_web.replace("shop", "wiki"));
    orch(&host, "admin", &["up", "-d"]).ok();

    orch(&host, "job", &["up", "-d"]).ok().says(&["was last applied from"]);
    orch(&host, "admin", &["up", "-d"]).fails().says(&["another project"]);
    orch(&host, "wiki", &["up", "-d"]).ok();
    orch(&host, "wiki", &["-p", "shop", "up", "-d"]).fails().says(&["another project"]);
}

#[test]
fn same_project_comes_from_any_path_without_a_word() {
    let host = host_with(&["first", "job", "other"]);
    let is_silent = |folder: &str| {
        let said = orch(&host, folder, &["up", "-d"]).ok().stderr;
        assert!(!said.contains("warning"), "{said}");
    };
    is_silent("first");
    host.bash("mv first laptop && ln -s laptop link").run().ok();
    set_origin(&host, "laptop", "git@alias:acme/shop.git");
    set_origin(&host, "job", "https://ci:token@git.example/acme/shop");
    set_origin(&host, "other", "https://git.example/globex/shop");

    for folder in ["laptop", "job", "laptop", "job"] {
        is_silent(folder);
    }
    orch(&host, "laptop", &["up", "-d"]).ok();
    host.orch(&["-f", "link/compose.yaml", "up", "-d"]).ok();

    // A restore keeps the repository.
    orch(&host, "laptop", &["snapshot", "create", "monday"]).ok();
    orch(&host, "laptop", &["snapshot", "restore", "monday"]).ok();
    is_silent("job");
    let said = orch(&host, "laptop", &["down"]).ok().stderr;
    assert!(!said.contains("warning"), "{said}");

    // CI removes its checkout, and the stack remembers the repository.
    orch(&host, "job", &["up", "-d"]).ok();
    host.bash("rm -rf job").run().ok();
    orch(&host, "other", &["up", "-d"]).fails().says(&["another project"]);
    is_silent("laptop");

    host.bash("mkdir laptop/deploy && mv laptop/compose.yaml laptop/deploy").run().ok();
    is_silent("laptop/deploy");
}

#[test]
fn plain_commands_mean_the_only_copy_of_their_folder() {
    let host = host_with(&["main", "branch"]);
    let write = |folder: &str, text: &str| {
        orch(&host, folder, &["exec", "-T", "db", "sh", "-c", &format!("echo {text} >/data/who")]).ok();
    };
    let read = |folder: &str| orch(&host, folder, &["exec", "-T", "db", "cat", "/data/who"]).ok().text().to_owned();
    orch(&host, "main", &["up", "-d"]).ok();
    write("main", "original");
    orch(&host, "branch", &["up", "-d", "--copy", "fix"]).ok();
    write("branch", "copy");

    orch(&host, "branch", &["down"]).ok();
    orch(&host, "branch", &["up", "-d"]).ok();
    assert_eq!([read("main"), read("branch")], ["original", "copy"]);
    let of_original = orch(&host, "branch", &["--copy", "", "exec", "-T", "db", "cat", "/data/who"]).ok();
    assert_eq!(of_original.text(), "original");

    // The main checkout has its original, also while that is down or removed.
    orch(&host, "main", &["up", "-d", "--copy", "trial"]).ok();
    for down in [&["down"][..], &["down", "-v"]] {
        orch(&host, "main", down).ok();
        orch(&host, "main", &["up", "-d"]).ok();
        assert_eq!(host.orch(&["ls", "-q"]).ok().lines(), ["shop", "shop-fix", "shop-trial"]);
    }
    for _ in 0..2 {
        orch(&host, "branch", &["down", "-v", "--erase"]).ok();
        assert_eq!(host.orch(&["ls", "-q"]).ok().lines(), ["shop", "shop-trial"]);
    }
    orch(&host, "branch", &["up", "-d"]).ok();
    assert_eq!(host.orch(&["ls", "-q"]).ok().lines(), ["shop", "shop-fix", "shop-trial"]);

    // It also keeps the original that CI has deployed since.
    host.write("job/compose.yaml", STACK);
    orch(&host, "job", &["up", "-d"]).ok();
    write("main", "production");
    assert_eq!(read("job"), "production");
}

#[test]
fn erasure_needs_a_name_wherever_the_folder_may_mean_another_stack() {
    let host = host_with(&["main", "expiring", "clone", "job"]);
    let erase = |folder, more: &[&str]| orch(&host, folder, &[more, &["down", "-v", "--erase"]].concat());
    orch(&host, "main", &["up", "-d"]).ok();
    orch(&host, "main", &["exec", "-T", "db", "sh", "-c", "echo orders >/data/who"]).ok();
    orch(&host, "expiring", &["up", "-d", "--copy", "a", "--ttl", "1h"]).ok();
    erase("expiring", &["--copy", "a"]).ok();
    orch(&host, "clone", &["run", "--rm", "-T", "db", "true"]).ok();

    for (folder, more) in [("expiring", &[][..]), ("clone", &[]), ("clone", &["--copy", ""])] {
        erase(folder, more).fails().says(&["stack shop stays", "the only one", "-p shop"]);
    }
    orch(&host, "main", &["up", "-d", "--copy", "b"]).ok();
    erase("main", &["--copy", "b"]).ok();
    erase("main", &[]).fails().says(&["its copy b", "--copy NAME"]);
    orch(&host, "job", &["up", "-d"]).ok();
    erase("job", &[]).fails().says(&["the only one"]);
    assert_eq!(orch(&host, "main", &["exec", "-T", "db", "cat", "/data/who"]).ok().text(), "orders");

    // A stack of its own can have the name of a copy.
    orch(&host, "clone", &["-p", "shop-eu", "up", "-d"]).ok();
    orch(&host, "clone", &["-p", "shop-eu", "down", "-v"]).ok();
    erase("main", &["--copy", "eu"]).fails().says(&["shop-eu stays: it is not a copy"]);

    erase("main", &["-p", "shop"]).ok();
    assert_eq!(host.orch(&["ls", "-q"]).ok().text(), "");
}

#[test]
fn folder_with_only_copies_takes_nothing_from_the_original() {
    let host = host_with(&["main", "branch"]);
    orch(&host, "main", &["up", "-d"]).ok();
    orch(&host, "branch", &["up", "-d", "--copy", "a"]).ok();
    orch(&host, "branch", &["-p", "shop", "run", "--rm", "-T", "db", "true"]).ok();
    assert_eq!(orch(&host, "branch", &["ps", "--format", "json"]).ok().json_lines()[0]["stack"], "shop-a");

    orch(&host, "branch", &["up", "-d", "--copy", "b"]).ok();
    for command in [&["down", "-v"][..], &["stop"], &["rm", "-fsv"], &["snapshot", "restore", "monday"]] {
        orch(&host, "branch", command).fails().says(&["only copies of it (a, b)", "--copy a", "-p shop"]);
    }
    orch(&host, "branch", &["-p", "shop", "down"]).ok();
    assert_eq!(host.orch(&["ls", "-q"]).ok().lines(), ["shop-a", "shop-b"]);
}

#[test]
fn next_project_with_a_name_gets_nothing_of_the_former_one() {
    let host = host_with(&[]);
    for folder in ["acme", "globex"] {
        host.write(&format!("{folder}/compose.yaml"), &STACK.replace("image: busybox", "build: ."));
        host.write(&format!("{folder}/Dockerfile"), &format!("FROM busybox\nRUN echo {folder} >/who"));
        set_origin(&host, folder, &format!("https://git.example/{folder}/shop"));
    }
    orch(&host, "acme", &["up", "-d"]).ok();
    orch(&host, "acme", &["snapshot", "create", "monday"]).ok();
    let as_copy = ["-p", "shop", "--copy", "demo", "up", "-d", "--from", "monday"];
    orch(&host, "globex", &as_copy).fails().says(&["stack shop belongs to another project"]);

    orch(&host, "acme", &["down", "-v"]).ok();
    orch(&host, "globex", &["up", "-d"]).fails().says(&["another project", "ls -a", "--erase"]);
    orch(&host, "globex", &["snapshot", "rm", "monday"]).fails().says(&["stack shop stays"]);

    // Only the trash and the image are left.
    orch(&host, "acme", &["snapshot", "rm", "monday"]).ok();
    orch(&host, "globex", &["up", "-d"]).ok();
    assert_eq!(orch(&host, "globex", &["exec", "-T", "db", "cat", "/who"]).ok().text(), "globex");
    orch(&host, "globex", &["down", "-v", "--erase"]).fails().says(&["the only one"]);
    for command in [&["down", "-v", "--erase"][..], &["-p", "shop", "down", "-v", "--erase"]] {
        orch(&host, "acme", command).fails().says(&["stack shop stays: it belongs to another project"]);
    }
    orch(&host, "globex", &["exec", "-T", "db", "true"]).ok();
}

/// The folders `acme` and `globex`: two projects whose stacks are both called `shop`.
fn host_with_two_projects() -> Host {
    let host = host_with(&["acme", "globex"]);
    for folder in ["acme", "globex"] {
        set_origin(&host, folder, &format!("https://git.example/{folder}/shop"));
    }
    host
}

#[test]
fn staging_alone_keeps_the_name_of_its_original() {
    let host = host_with_two_projects();
    orch(&host, "acme", &["up", "-d"]).ok();
    orch(&host, "acme", &["up", "-d", "--copy", "staging"]).ok();
    orch(&host, "acme", &["down", "-v"]).ok();

    orch(&host, "globex", &["up", "-d"]).fails().says(&["another project", "erasure of its copies"]);
    host.orch(&["ls", "-a"]).ok().prints(&["copies"]);

    orch(&host, "acme", &["down", "-v", "--copy", "staging"]).ok();
    orch(&host, "globex", &["up", "-d"]).ok();
}

#[test]
fn erasure_spares_the_trash_of_an_earlier_project() {
    let host = host_with_two_projects();
    host.write("job/compose.yaml", STACK);
    set_origin(&host, "job", "https://git.example/globex/shop");
    // The second and the third folder have one project.
    for folder in ["acme", "globex", "job"] {
        orch(&host, folder, &["up", "-d"]).ok();
        orch(&host, folder, &["exec", "-T", "db", "sh", "-c", &format!("echo {folder} >/data/who")]).ok();
        orch(&host, folder, &["down", "-v"]).ok();
    }

    let erasure = orch(&host, "job", &["-p", "shop", "down", "-v", "--erase"]).ok().says(&["an earlier project"]);

    let transcript = erasure.transcript();
    let spared = spared_volume(&transcript);
    assert_eq!(transcript.matches("Erased").count(), 2, "{transcript}");
    orch(&host, "acme", &["undo", spared]).ok();
    let read = ["container", "run", "--rm", "-v", "shop_data:/data", "busybox", "cat", "/data/who"];
    assert_eq!(host.orch(&read).ok().text(), "acme");
}

/// The ID that the warning of an erasure names.
fn spared_volume(transcript: &str) -> &str {
    transcript.split("volume rm --erase ").nth(1).unwrap().split('`').next().unwrap()
}

#[test]
fn erasure_spares_the_former_customer_of_a_folder_whatever_the_clock_said() {
    let host = host_with_two_projects();
    orch(&host, "acme", &["up", "-d"]).ok();
    orch(&host, "acme", &["exec", "-T", "db", "touch", "/data/acme"]).ok();
    orch(&host, "acme", &["down", "-v"]).ok();

    // The next project begins before that removal, by its clock.
    host.stop_agent();
    host.clock_offset_seconds.store(-3600, Ordering::Relaxed);
    host.bash("git -C acme remote set-url origin https://git.example/initech/shop").run().ok();
    orch(&host, "acme", &["up", "-d"]).ok();
    orch(&host, "acme", &["exec", "-T", "db", "touch", "/data/initech"]).ok();
    let transcript = orch(&host, "acme", &["-p", "shop", "down", "-v", "--erase"]).ok().transcript();

    assert_eq!(transcript.matches("Erased").count(), 1, "{transcript}");
    let spared = spared_volume(&transcript);
    host.orch(&["system", "df", "-v"]).ok().prints(&[spared]);
    host.orch(&["volume", "rm", "--erase", spared]).ok();
    assert!(!host.orch(&["system", "df", "-v"]).ok().text().contains(spared));
}

#[test]
fn copy_of_an_env_file_counts_only_for_its_own_project() {
    let host = host_with(&["shop", "wiki"]);
    host.write("wiki/compose.yaml", &STACK.replace("shop", "wiki"));
    for folder in ["shop", "wiki"] {
        set_origin(&host, folder, &format!("https://git.example/acme/{folder}"));
        orch(&host, folder, &["up", "-d"]).ok();
    }
    host.write("shop/.env", "ORCH_COPY=staging\n");
    orch(&host, "shop", &["up", "-d"]).ok();

    for (named, meant) in [("wiki", "wiki"), ("shop", "shop-staging"), ("shop-staging", "shop-staging")] {
        let listed = orch(&host, "shop", &["-p", named, "ps", "--format", "json"]).ok().json_lines();
        assert_eq!(listed[0]["stack"], meant);
    }
}

#[test]
fn env_file_of_a_project_names_its_context() {
    let host = host_with(&["shop"]);
    host.write("shop/src/empty", "");
    host.write("shop/other.env", "A=1\n");
    host.orch(&["context", "create", "here", "--host", &format!("unix://{RUN}/orch.sock")]).ok();
    host.orch(&["context", "create", "missing", "--host", "unix:///missing.sock"]).ok();
    host.orch(&["context", "use", "here"]).ok();
    host.write("shop/.env", "ORCH_CONTEXT=missing\n");

    for (folder, command) in [
        ("shop", &["up", "-d"][..]),
        ("shop/src", &["volume", "ls"]),
        ("shop", &["--env-file", "other.env", "ps"]),
        (".", &["-f", "shop/compose.yaml", "ps"]),
    ] {
        orch(&host, folder, command).fails().says(&["/missing.sock"]);
    }
    assert_eq!(
        [".", "shop"].map(|folder| orch(&host, folder, &["context", "show"]).ok().text().to_owned()),
        ["here", "missing"]
    );
    orch(&host, "shop", &["context", "use", "default"]).ok().says(&["ORCH_CONTEXT in .env"]);
    orch(&host, "shop", &["--context", "here", "ls"]).ok();
    host.invoke(&["ls"]).folder(&host.folder().join("shop")).env("ORCH_CONTEXT", "here").run().ok();

    for (text, error) in
        [("ORCH_CONTEXT=typo\n", "no such context: typo"), ("ORCH_CONTEXT=missing\nA B\n", "has a mistake")]
    {
        host.write("shop/.env", text);
        orch(&host, "shop", &["-p", "shop", "down"]).fails().says(&[error, ".env"]);
        orch(&host, "shop", &["context", "ls"]).ok();
    }
}
