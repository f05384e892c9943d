//! orch's own `x-` keys: each at each level of a file, their near misses, and their stored form.

use orch_spec::diagnostic::{Diagnostic, MAX_PROBLEMS};
use orch_spec::extension::OWN_KEYS;
use orch_spec::load::{LoadRequest, Loaded, ReadError, Source, load};
use orch_spec::model::{Data, ServiceSpec, StackSpec};
use orch_spec::schedule::Overlap;
use orch_spec::snapshot::StoredPolicy;
use serde_json::{Value, json};

/// Each key with a valid value, the levels at which it has an effect, and words that name those levels.
const KEYS: [(&str, &str, &[&str], &str); 12] = [
    ("x-auto-update", "false", &["service"], "beside `image`"),
    ("x-egress", "[]", &["service"], "beside `image`"),
    ("x-idle", "false", &["service"], "beside `image`"),
    ("x-ingress", "[]", &["service"], "beside `image`"),
    ("x-job", "{}", &["service"], "beside `image`"),
    ("x-orch-swarm", "'{}'", &["service"], "beside `image`"),
    ("x-ready", "tcp", &["service"], "beside `image`"),
    ("x-replicate", "false", &["volume"], "top-level `volumes`"),
    ("x-schedule", "'@daily'", &["service"], "beside `image`"),
    ("x-snapshot", "false", &["volume", "bind-mount"], "top-level `volumes`"),
    ("x-snapshots", "{}", &["top"], "at the top level"),
    ("x-stop-after-disconnect", "false", &["deploy"], "under `deploy`"),
];

/// A stack without a problem. Each `<NAME>` is a level at which an `x-` key may stand.
const STACK: &str = "{<top> name: shop,
services: {
  db: {image: a},
  web: {<service> image: a,
    build: {<build> context: ., secrets: [{<build-secret> source: s}]},
    depends_on: {db: {<dependency> condition: service_started}},
    deploy: {<deploy> mode: replicated-job,
      placement: {<placement> preferences: [{<preference> spread: node.labels.zone}]},
      resources: {<resources> limits: {<limits> pids: 9}, reservations: {<reservations> memory: 8M}},
      restart_policy: {<restart-policy> condition: none},
      update_config: {<update> delay: 1s},
      rollback_config: {<rollback> delay: 1s}},
    develop: {<develop> watch: [{<watch> action: rebuild, path: .}]},
    devices: [{<device> source: /dev/fuse}],
    healthcheck: {<healthcheck> test: [CMD, a]},
    logging: {<logging> driver: local},
    networks: {n: {<attachment> aliases: [w]}},
    ports: [{<port> target: 80}],
    post_start: [{<hook> command: [a]}],
    pre_start: [{<step> command: [a]}],
    secrets: [{<secret-grant> source: s}],
    configs: [{<config-grant> source: c}],
    ulimits: {nofile: {<ulimit> soft: 1, hard: 2}},
    volumes: [
      {<volume-mount> type: volume, source: v, target: /v, volume: {<volume-options> nocopy: true}},
      {<bind-mount> type: bind, source: /b, target: /b, bind: {<bind-options> create_host_path: true}},
      {<tmpfs-mount> type: tmpfs, target: /t, tmpfs: {<tmpfs-options> size: 1M}}]}},
networks: {n: {<network> ipam: {<ipam> config: [{<pool> subnet: 10.9.0.0/24}]}}},
volumes: {v: {<volume> name: v}},
secrets: {s: {<secret> file: s}},
configs: {c: {<config> content: c}}}";

struct Files<'t>(&'t [(&'t str, &'t str)]);

impl Source for Files<'_> {
    fn read(&self, path: &str, _: usize) -> Result<Vec<u8>, ReadError> {
        let (_, text) = self.0.iter().find(|(name, _)| *name == path).ok_or(ReadError::Missing)?;
        Ok(text.as_bytes().to_vec())
    }

    fn is_file(&self, path: &str) -> bool {
        self.0.iter().any(|(name, _)| *name == path)
    }
}

fn read_files(files: &[(&str, &str)]) -> Loaded {
    load(&LoadRequest { working_dir: "/p".into(), ..LoadRequest::default() }, &Files(files))
}

fn read(text: &str) -> Loaded {
    read_files(&[("/p/stack.yaml", text), ("/p/s", "secret")])
}

fn levels() -> Vec<&'static str> {
    STACK.split('<').skip(1).filter_map(|rest| Some(rest.split_once('>')?.0)).collect()
}

/// [`STACK`] with one more key.
fn stack_with(level: &str, key: &str, value: &str) -> String {
    let mut text = STACK.replace(&format!("<{level}>"), &format!("{key}: {value},"));
    for other in levels() {
        text = text.replace(&format!("<{other}>"), "");
    }
    text
}

/// The one problem of a file, which must point at `key`.
fn problem_at(text: &str, key: &str) -> Diagnostic {
    let loaded = read(text);
    let [problem] = loaded.problems.as_slice() else { panic!("{key} in {text}: {:#?}", loaded.problems) };
    let start = problem.labels[0].span.start as usize;
    assert!(text[start..].starts_with(&format!("{key}:")), "{problem:?}");
    assert_eq!(loaded.spec.is_some(), !problem.is_error());
    problem.clone()
}

fn warning_at(text: &str, key: &str) -> String {
    let problem = problem_at(text, key);
    assert!(!problem.is_error(), "{problem:?}");
    problem.message
}

fn assert_silent(text: &str) {
    assert_eq!(read(text).problems, [], "{text}");
}

#[test]
fn each_key_is_silent_in_its_place_and_a_warning_in_all_others() {
    assert_eq!(KEYS.len(), OWN_KEYS.len());
    for (key, value, right_levels, words) in KEYS {
        for level in levels() {
            let text = stack_with(level, key, value);
            if right_levels.contains(&level) {
                assert_silent(&text);
            } else {
                let message = warning_at(&text, key);
                assert!(message.contains(words), "{level}: {message}");
            }
        }
    }
}

/// A name with one letter dropped, doubled, swapped or in upper case, with other separators, and in the plural.
fn near_misses(key: &str) -> Vec<String> {
    let mut names = vec![key.replace('-', "_"), key.replace('-', ""), key.to_uppercase(), format!("{key}s")];
    names.extend([format!("{key}es"), format!("x-{}", key[2..].replace('-', "_")), key[2..].to_owned()]);
    for index in 0..key.len() {
        let (before, rest) = key.split_at(index);
        let (letter, after) = rest.split_at(1);
        names.push(format!("{before}{after}"));
        names.push(format!("{before}{letter}{rest}"));
        names.push(format!("{before}{}{after}", letter.to_uppercase()));
        if let Some((next, after)) = after.split_at_checked(1) {
            names.push(format!("{before}{next}{letter}{after}"));
        }
    }
    names.retain(|name| name != key);
    names
}

#[test]
fn near_miss_of_each_key_gets_the_right_name() {
    for (key, value, right_levels, _) in KEYS {
        for name in near_misses(key) {
            let problem = problem_at(&stack_with(right_levels[0], &name, value), &name);
            // Compose has always refused an unknown key without `x-`.
            assert_eq!(problem.is_error(), !name.starts_with("x-"), "{problem:?}");
            let advice = if problem.is_error() { problem.hint.unwrap_or_default() } else { problem.message };
            assert!(advice.contains(&format!("`{key}`")), "{name}: {advice}");
        }
    }
}

#[test]
fn warning_names_the_right_key_and_its_place() {
    for (level, key, expected) in [
        ("service", "x-shedule", "`x-shedule` of service `web` has no effect; orch's key is `x-schedule`"),
        ("service", "x-orch-ingress", "`x-orch-ingress` of service `web` has no effect; orch's key is `x-ingress`"),
        ("volume", "x-replicas", "`x-replicas` of volume `v` has no effect; orch's key is `x-replicate`"),
        ("volume", "x-replica", "`x-replica` of volume `v` has no effect; orch's key is `x-replicate`"),
        ("volume", "x-replication", "`x-replication` of volume `v` has no effect; orch's key is `x-replicate`"),
        ("network", "x-egress", "`x-egress` of network `n` has no effect; it belongs in a service, beside `image`"),
        (
            "deploy",
            "x-idel",
            "`deploy.x-idel` of service `web` has no effect; orch's key is `x-idle`, and belongs in a service, beside `image`",
        ),
        (
            "top",
            "x-snapshot",
            "`x-snapshot` has no effect; orch's key here is `x-snapshots`, and `x-snapshot` belongs in a volume of the top-level \
             `volumes`, or in a mount with `type: bind`",
        ),
    ] {
        assert_eq!(warning_at(&stack_with(level, key, "1"), key), expected);
    }
}

#[test]
fn key_that_is_indented_too_far_is_a_warning() {
    for section in ["labels", "environment"] {
        let text = format!("services: {{web: {{image: a, {section}: {{x-ingress: a.test, x-idl: 1}}}}}}");
        assert!(warning_at(&text, "x-ingress").ends_with("belongs in a service, beside `image`"));
    }
}

#[test]
fn keys_of_users_and_of_other_tools_are_silent() {
    let keys = "x-common x-logging x-env x-healthcheck x-aws-vpc x-aws-role x-podman x-casaos x-bake x-develop x-ports x-swarm \
                x-redis x-express x-progress x-templates x-app x-db x-id x-orch x-file x-restart x-update x-a x-";
    for key in keys.split(' ') {
        for level in ["top", "service", "deploy", "volume", "network", "build"] {
            assert_silent(&stack_with(level, key, "{x-ingress: 1}"));
        }
    }
    assert_silent(&stack_with("deploy", "x-replicas", "3"));
}

#[test]
fn top_level_key_whose_anchor_is_used_may_have_any_name() {
    for (top, service) in [
        ("x-ingress: &route {host: a.test}", "x-ingress: *route"),
        ("x-ingress: &host a.test", "x-ingress: *host"),
        ("x-egress: &list\n  - a.test", "x-egress: *list"),
        ("x-job: &base\n  init: true", "<<: *base"),
        ("x-scheduler: &base {init: true}", "<<: [*base]"),
        ("x-snapshot: &base {init: true}", "<<: *base"),
        ("x-jobs:\n  nightly: &base\n    init: true", "<<: *base"),
    ] {
        assert_silent(&format!("{top}\nservices: {{web: {{image: a, {service}}}}}"));
    }
}

#[test]
fn anchor_does_not_hide_a_key_without_an_effect() {
    for (key, text) in [
        ("x-egress", "x-egress: &unused []\nservices: {web: {image: a}}"),
        ("x-egress", "x-list: &list [a.test]\nx-egress: *list\nservices: {web: {image: a}}"),
        ("x-snapshot", "x-snapshot: {schedule: &time 1h}\nservices: {web: {image: a, x-idle: *time}}"),
        ("x-idel", "x-base: &base {x-idel: 1h}\nservices: {web: {image: a, <<: *base}}"),
        ("x-idel", "services: {web: {image: a, x-idel: &time 1h}, db: {image: a, x-idle: *time}}"),
    ] {
        warning_at(text, key);
    }
}

#[test]
fn overriding_included_and_extended_files_are_checked() {
    let loaded = read_files(&[
        ("/p/compose.yaml", "include: [more.yaml]\nservices: {web: {extends: {file: base.yaml, service: base}}}"),
        ("/p/compose.override.yaml", "x-snapshot: {}\nservices: {web: {x-redy: tcp}}"),
        ("/p/more.yaml", "x-egress: []\nservices: {db: {image: a, x-ingres: a.test}}"),
        ("/p/base.yaml", "services: {base: {image: a, x-idl: 1h}}"),
    ]);
    let mut keys: Vec<&str> = loaded.problems.iter().filter_map(|problem| problem.message.split('`').nth(1)).collect();
    keys.sort_unstable();
    assert_eq!(keys, ["x-egress", "x-idl", "x-ingres", "x-redy", "x-snapshot"]);
    assert!(loaded.spec.is_some());
}

#[test]
fn many_warnings_hide_no_error() {
    let services: Vec<String> = (0..MAX_PROBLEMS).map(|n| format!("s{n}: {{image: a, x-idl: 1h}}")).collect();
    let loaded = read(&format!("services: {{{}, broken: {{}}}}", services.join(", ")));
    assert!(loaded.has_errors() && loaded.spec.is_none());
}

#[test]
fn every_loaded_key_passes_the_check_of_the_api() {
    for (key, value, right_levels, _) in KEYS {
        let spec = read(&stack_with(right_levels[0], key, value)).spec.expect("the file is valid");
        assert_eq!(spec.check_own_keys(), Ok(()), "{key}");
    }
    let unset = read(&stack_with("top", "x-snapshots", "null")).spec.expect("the file is valid");
    assert_eq!(unset.check_own_keys(), Ok(()));
}

/// A stack as a client sends it, with one key at one level.
fn sent(level: &str, key: &str, value: Value) -> StackSpec {
    let keys = json!({"extensions": {key: value}});
    let stack = match level {
        "top" => keys,
        "service" => json!({"services": {"web": keys}}),
        "deploy" => json!({"services": {"web": {"deploy": keys}}}),
        _ => json!({"volumes": {"v": keys}}),
    };
    serde_json::from_value(stack).expect("any value can be read")
}

#[test]
fn invalid_value_is_reported_and_keeps_its_form() {
    for (key, _, right_levels, _) in KEYS.into_iter().filter(|(key, ..)| *key != orch_spec::swarm::KEY) {
        let spec = sent(right_levels[0], key, json!({"map": {"odd": {"float": 1.5}}}));
        let mistake = spec.check_own_keys().expect_err(key);
        assert!(mistake.contains(&format!("`{key}")), "{mistake}");
        let text = serde_json::to_string(&spec).expect("a spec is JSON");
        assert!(text.contains(&format!(r#""extensions":{{"{key}":{{"map":{{"odd":{{"float":1.5}}}}}}}}"#)), "{text}");
        let bytes = postcard::to_vec(&spec).expect("a spec has a binary form");
        let again: StackSpec = postcard::from_bytes(&bytes).expect("the bytes are a spec");
        assert_eq!((&again, again.check_own_keys()), (&spec, Err(mistake)));
    }
}

#[test]
fn stored_value_keeps_its_valid_parts_beside_a_mistake() {
    let written = json!({"map": {"before_up": {"bool": true}, "keep": {"text": "all"}, "repo": {"text": "/r"}}});
    let policy: StoredPolicy = serde_json::from_value(written.clone()).expect("any value can be read");
    assert_eq!((policy.before_up, policy.repo.as_deref()), (true, Some("/r")));
    assert_eq!(json!(policy), written);
    let service = |key, value| sent("service", key, value).services["web"].clone();
    let job = service("x-job", json!({"map": {"deadline": {"int": 1}, "keep_runs": {"int": 7}}}));
    assert_eq!((job.job_settings().deadline, job.job_settings().keep_runs), (None, 7));
    let schedule = json!({"map": {"overlap": {"text": "allow"}, "time_zone": {"text": "Mars/Base"}}});
    assert_eq!(service("x-schedule", schedule).overlap(), Overlap::Allow);
}

#[test]
fn typed_value_follows_each_change() {
    let time = |text: &str| ("x-idle".to_owned(), Data::Text(text.to_owned()));
    let mut service = ServiceSpec { extensions: [time("1s")].into(), ..ServiceSpec::default() };
    assert_eq!(service.idle_ms(), Ok(Some(1_000)));
    service.extensions.extend([time("2s")]);
    assert_eq!(service.idle_ms(), Ok(Some(2_000)));
    service.extensions.remove("x-idle");
    assert_eq!(service.idle_ms(), Ok(None));
    service.extensions.insert("x-idle".to_owned(), Data::Int(1));
    assert!(service.idle_ms().is_err());
    service.extensions.clear();
    assert_eq!(service.idle_ms(), Ok(None));
}
