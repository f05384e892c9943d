//! Guides do what their pages show.

use orch_tests::guide;
use orch_tests::host::Host;
use orch_tests::tidy::File;

/// The project in which README's reader types its commands.
const COMPOSE_PROJECT: &str = "
name: shop
services:
  web:
    image: nginx:bookworm
    ports: ['8080:80']
    depends_on: {db: {condition: service_healthy}}
  db:
    image: postgres:15-bookworm
    environment: {POSTGRES_PASSWORD: example}
    volumes: ['data:/var/lib/postgresql/data']
    healthcheck: {test: pg_isready -U postgres, interval: 1s, retries: 30}
volumes: {data: {}}
";

/// A host with the images that the first pages would pull.
fn host_for_the_shop() -> Host {
    let host = Host::new();
    host.load("nginx");
    host.load("postgres");
    host
}

/// A host on which an ordinary user, too, can have ports 80 and 443.
fn host_with_low_ports() -> Host {
    let host = orch_tests::ingress::host();
    host.load("busybox");
    host
}

#[test]
fn stack_of_readme_runs_as_shown() {
    let host = host_for_the_shop();
    host.write("compose.yaml", COMPOSE_PROJECT);
    guide::run(&host, "README.md");
    host.orch(&["down", "-v"]).ok();
    host.leaves_no_trace();
}

#[test]
fn getting_started_runs_as_shown() {
    let host = host_for_the_shop();
    guide::run(&host, "docs/getting-started.md");
    host.leaves_no_trace();
}

#[test]
fn recipes_run_as_shown() {
    let host = Host::with_busybox();
    guide::run(&host, "docs/recipes.md");
    host.leaves_no_trace();
}

#[test]
fn guide_of_watch_runs_as_shown() {
    guide::run(&Host::with_busybox(), "docs/guides/watch.md");
}

#[test]
fn guide_of_dependencies_runs_as_shown() {
    guide::run(&Host::with_busybox(), "docs/guides/dependencies.md");
}

#[test]
fn guide_of_branches_runs_as_shown() {
    guide::run(&Host::with_busybox(), "docs/guides/branches.md");
}

#[test]
fn guide_of_releases_runs_as_shown() {
    let host = Host::with_busybox();
    guide::run(&host, "docs/guides/releases.md");
    host.leaves_no_trace();
}

#[test]
fn page_of_consequences_runs_as_shown() {
    let host = Host::with_busybox();
    guide::run(&host, "docs/concepts/consequences.md");
}

#[test]
fn guide_of_kubernetes_runs_as_shown() {
    guide::run(&Host::with_busybox(), "docs/guides/kubernetes.md");
}

#[test]
fn guide_of_removed_data_runs_as_shown() {
    guide::run(&Host::with_busybox(), "docs/guides/undo.md");
}

#[test]
fn guide_of_migrations_runs_as_shown() {
    guide::run(&Host::with_busybox(), "docs/guides/migration.md");
}

#[test]
fn guides_of_backups_and_of_a_lost_host_run_as_shown() {
    let [lost, new] = [(); 2].map(|()| Host::with_busybox());
    guide::run(&lost, "docs/guides/backups.md");
    lost.bash(&format!("cp -r backups passphrase {}", new.folder().display())).run().ok();
    guide::run(&new, "docs/guides/lost-host.md");
}

#[test]
fn troubleshooting_runs_as_shown() {
    guide::run(&host_with_low_ports(), "docs/troubleshooting.md");
}

#[test]
fn guide_of_ci_runs_as_shown() {
    guide::run(&Host::with_busybox(), "docs/guides/ci.md");
}

#[test]
fn guide_of_jobs_runs_as_shown() {
    guide::run(&Host::with_busybox(), "docs/guides/jobs.md");
}

#[test]
fn guide_of_notifications_runs_as_shown() {
    let host = Host::with_busybox();
    let receiver = orch_tests::receiver::Receiver::start(&host, std::net::Ipv4Addr::LOCALHOST);
    ["hook.txt", "ping.txt", "ntfy.txt"].iter().for_each(|name| host.write(name, &receiver.url()));
    let teams = orch_tests::receiver::Receiver::start(&host, std::net::Ipv4Addr::LOCALHOST);
    teams.answer(202);
    host.write("teams.txt", &teams.url());
    guide::run(&host, "docs/guides/notifications.md");
    receiver.gets("test", "test");

    let (head, _) = teams.requests().remove(0);
    assert!(head.contains("content-type: application/json"), "{head}");
    let message = teams.messages().remove(0);
    assert_eq!(message["type"], "message");
    assert_eq!(message["attachments"][0]["contentType"], "application/vnd.microsoft.card.adaptive");
    let card = &message["attachments"][0]["content"];
    assert_eq!([&card["type"], &card["version"], &card["body"][0]["type"]], ["AdaptiveCard", "1.4", "TextBlock"]);
    assert!(card["body"][0]["text"].as_str().unwrap().contains("this is a test"), "{card}");
}

#[test]
fn guide_of_secrets_runs_as_shown() {
    orch_test_needs::program("age-keygen");
    let (host, sops) = (Host::with_busybox(), orch_test_needs::cached_program("sops"));
    if sops.starts_with('/') {
        host.sh(
            orch_tests::machine::Place::Host,
            &format!("mount -t tmpfs tmpfs /usr/local/bin; ln -s {sops} /usr/local/bin/"),
        );
    }
    guide::run(&host, "docs/guides/secrets.md");
}

/// Debian has one version of PostgreSQL, which stands for both.
#[test]
fn guide_of_postgres_runs_as_shown() {
    let host = Host::with_busybox();
    host.load("postgres");
    for tag in ["postgres:15", "postgres:17"] {
        host.orch(&["image", "tag", "postgres", tag]).ok();
    }
    guide::run(&host, "docs/guides/postgres.md");
}

#[test]
fn guide_of_debugging_runs_as_shown() {
    guide::run(&Host::with_busybox(), "docs/guides/debug.md");
}

#[test]
fn guide_of_git_runs_as_shown() {
    guide::run(&Host::with_busybox(), "docs/guides/git.md");
}

#[test]
fn guide_of_https_runs_as_shown() {
    guide::run(&host_with_low_ports(), "docs/guides/https.md");
}

#[test]
fn guide_of_balancers_runs_as_shown() {
    guide::run(&host_with_low_ports(), "docs/guides/balancer.md");
}

#[test]
fn guide_of_visitors_runs_as_shown() {
    guide::run(&host_with_low_ports(), "docs/guides/visitors.md");
}

#[test]
fn guide_of_an_unattended_server_runs_as_shown() {
    guide::run(&Host::with_busybox(), "docs/guides/unattended.md");
}

#[test]
fn guide_of_staging_runs_as_shown() {
    guide::run(&host_with_low_ports(), "docs/guides/staging.md");
}

#[test]
fn guide_of_logins_runs_as_shown() {
    guide::run(&host_with_low_ports(), "docs/guides/login.md");
}

#[test]
fn guide_keeps_folder_and_variables_between_commands() {
    let page = "```console\n$ mkdir a && cd a\n$ word=b\n```\n```yaml\n# b.yaml\nc\n```\n\
                ```console\n$ cat ../a/$word.yaml >&2\n# b.yaml\nc\n```";
    assert_eq!(guide::check(&Host::new(), &File::new("a.md", page)), Ok(()));
}

#[test]
fn guide_fails_on_other_output_and_on_an_exit_code_that_it_does_not_show() {
    let host = Host::new();
    let check = |block: &str| guide::check(&host, &File::new("a.md", &format!("```console\n{block}\n```")));
    let difference = "a.md:3: `echo b` printed something else\n-- expected:\na\n-- actual:\nb\n";
    assert_eq!(check("$ true\n$ echo b\na").unwrap_err(), difference);
    assert!(check("$ false").unwrap_err().starts_with("a.md:2: `false` ended with code 1"));
    assert_eq!(check("$ false\n$ echo $?\n1"), Ok(()));
    assert!(check("$ true\n$ echo $?\n1").is_err());
}

#[test]
fn guide_from_swarm_runs_as_shown() {
    let host = Host::with_busybox();
    orch_tests::docker_client::install(&host);
    guide::run(&host, "docs/guides/swarm.md");
}

#[test]
fn recipe_for_a_job_of_several_steps_ends_as_its_tests_do() {
    let page = include_str!("../../../docs/ci.md");
    let section = page.split_once("## A job of several steps\n\n```sh\n").unwrap().1;
    let recipe = section.split_once("```").unwrap().0;
    let host = Host::with_busybox();
    host.stack("services: {db: {image: busybox, init: true, command: [sleep, infinity]}}");
    let orch = orch_tests::binary::binary().display().to_string();
    for code in [0, 1] {
        let script = format!("set -e; orch() {{ '{orch}' \"$@\"; }}; make() {{ return {code}; }}\n{recipe}");
        host.bash(&script).env("GITHUB_ENV", "variables").run().code(code);
        assert_eq!(host.folder().join("report/ps.json").exists(), code != 0);
    }
}
