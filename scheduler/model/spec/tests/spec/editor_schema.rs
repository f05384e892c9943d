//! The JSON schema of the stack file, judged by Python's `jsonschema` beside the loader.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use orch_spec::extension::OWN_KEYS;
use orch_spec::load::{LoadRequest, Loaded, ReadError, Skip, Source, load};
use orch_spec::{code, stack_schema, swarm};
use serde_json::Value;

const COMMITTED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/stack.schema.json");

/// The disk, with this text at the path of the stack file.
struct Folder<'a> {
    path: &'a str,
    text: &'a str,
}

impl Source for Folder<'_> {
    fn read(&self, path: &str, _: usize) -> Result<Vec<u8>, ReadError> {
        if path == self.path { Ok(self.text.into()) } else { std::fs::read(path).or(Err(ReadError::Missing)) }
    }

    fn is_file(&self, path: &str) -> bool {
        path == self.path || Path::new(path).is_file()
    }
}

fn loaded(path: &str, text: &str) -> Loaded {
    let request = LoadRequest {
        files: vec![path.to_owned()],
        working_dir: "/".to_owned(),
        project_name: Some("shop".to_owned()),
        profiles: vec!["*".to_owned()],
        read_contents: false,
        skip: Skip { env_files: true, ..Skip::default() },
        ..LoadRequest::default()
    };
    load(&request, &Folder { path, text })
}

/// The first violation of the committed schema in each text.
fn violations(texts: &[&str]) -> Vec<Option<String>> {
    // Debian's own Python has the modules that tests/setup installs.
    let mut python = Command::new("/usr/bin/python3");
    python.args([concat!(env!("CARGO_MANIFEST_DIR"), "/tests/spec/validate.py"), COMMITTED]);
    let mut child = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("tests/setup installs Python");
    let input = Value::from(texts).to_string();
    let sent = child.stdin.take().expect("it is piped").write_all(input.as_bytes());
    let output = child.wait_with_output().expect("it has started");
    assert!(sent.is_ok() && output.status.success(), "the validator fails; `tests/setup tests` installs it");
    serde_json::from_slice(&output.stdout).expect("the validator prints JSON")
}

/// Each key of the schema, with its own schema.
fn keys(schema: &Value) -> Vec<(&String, &Value)> {
    let mut found = Vec::new();
    let mut open = vec![schema];
    while let Some(value) = open.pop() {
        if value["additionalProperties"] == false {
            found.extend(value["properties"].as_object().into_iter().flatten());
        }
        open.extend(value.as_object().into_iter().flat_map(serde_json::Map::values));
        open.extend(value.as_array().into_iter().flatten());
    }
    found
}

#[test]
fn committed_schema_follows_from_the_tables_of_keys() {
    let schema = stack_schema();
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(COMMITTED, format!("{schema:#}\n")).unwrap();
    }
    let committed: Value = serde_json::from_slice(&std::fs::read(COMMITTED).unwrap()).unwrap();
    assert!(committed == schema, "{COMMITTED} is outdated: run this test with UPDATE_EXPECT=1");
}

#[test]
fn schema_has_all_own_keys_and_describes_every_key() {
    let schema = stack_schema();
    let keys = keys(&schema);
    let bare = keys.iter().filter(|(_, value)| value["description"].is_null()).map(|(key, _)| key.as_str());
    assert_eq!(Vec::from_iter(bare), [""; 0], "add them to src/schema/json/descriptions.txt");
    for own in OWN_KEYS.iter().filter(|own| own.name != swarm::KEY) {
        assert!(keys.iter().any(|(key, _)| *key == own.name), "{} is not in the schema", own.name);
    }
}

#[test]
fn schema_accepts_the_files_that_orch_loads_and_refuses_their_unknown_keys() {
    let mut files = Vec::new();
    for (path, text) in orch_test_needs::stack_files() {
        // An editor must be given these tags in its own settings.
        if text.contains("!reset") || text.contains("!override") {
            continue;
        }
        let path = path.to_string_lossy().into_owned();
        let loaded = loaded(&path, &text);
        let is_own = |label: &orch_spec::diagnostic::Label| loaded.files.get(label.span.file).path == path;
        let mut unknown = loaded.problems.iter().filter(|it| it.is_error() && it.code == code::UNKNOWN_KEY);
        if !loaded.has_errors() || unknown.any(|it| it.labels.iter().any(is_own)) {
            files.push((path, text, !loaded.has_errors()));
        }
    }
    let found = violations(&Vec::from_iter(files.iter().map(|(_, text, _)| text.as_str())));
    let mut differences = Vec::new();
    for ((path, _, is_valid), violation) in files.iter().zip(found) {
        if *is_valid != violation.is_none() {
            differences.push(format!("{path}: {}", violation.as_deref().unwrap_or("the schema accepts it")));
        }
    }
    let valid = files.iter().filter(|(_, _, is_valid)| *is_valid).count();
    println!("{valid} valid files, {} with unknown keys", files.len() - valid);
    assert!(valid >= 10 && differences.is_empty(), "{valid} valid files:\n{}", differences.join("\n"));
}

const OWN_FORMS: &str = r#"
x-snapshots:
  before_up: true
  schedule: {cron: "0 3 * * *", time_zone: Europe/Berlin}
  verify: 24h
  keep: {last: 3, hourly: 1, daily: 7, weekly: 4, monthly: 6, yearly: 1}
  max_pause: 20s
  repo: s3:https://example.com/backups
  passphrase: word
  credentials: word
  include: [./uploads]
services:
  login: {image: a, x-ready: tcp, x-idle: 10m, x-ingress: login.example.com, x-auto-update: 15m}
  web:
    image: a
    x-ready: {http: 80/ready}
    x-egress: [api.example.com:443]
    x-auto-update: {cron: "0 4 * * *", time_zone: UTC, login: word}
    deploy: {replicas: "${REPLICAS:-1}", x-stop-after-disconnect: true}
    volumes:
      - data:/data
      - ./uploads:/uploads
      - {type: bind, source: ./cache, target: /cache, x-snapshot: false}
    x-ingress:
      - {host: www.example.com, redirect: example.com}
      - host: example.com
        path: /api
        strip_path: true
        port: 80
        protocol: h2c
        tls: {certificate: word, key: word}
        allow: [10.0.0.0/8]
        deny: 10.0.0.1
        rate_limit: 20/s
        preflight: true
        unavailable_page: {content: <p>later}
        sticky: true
        compress: true
        headers: {X-Frame-Options: DENY, Server: ""}
        forward_auth: {service: login, stack: shop, port: 80, path: /check, headers: [X-User]}
      - {host: admin.example.com, port: 80, basic_auth: word}
  report:
    image: a
    deploy: {mode: replicated-job}
    x-schedule: {cron: "0 4 * * *", time_zone: UTC, overlap: replace}
    x-job: {max_concurrent: 1, deadline: 30m, keep_runs: 3}
secrets: {word: {file: ./word}}
volumes: {data: {x-snapshot: true, x-replicate: {every: 30s, max_loss: 5m}}}
"#;

#[test]
fn schema_and_loader_agree_on_own_keys_and_on_typing_mistakes() {
    let mistakes = [
        ("before_up:", "before-up:"),
        ("daily:", "dayly:"),
        ("x-ready: tcp", "x-ready: udp"),
        ("{http: 80/ready}", "{http: 80/ready, log: up}"),
        ("[api.example.com:443]", "api.example.com:443"),
        ("strip_path: true", "strip_path: maybe"),
        ("protocol: h2c", "protocol: grpc"),
        ("sticky:", "stiky:"),
        ("key: word}", "private: word}"),
        ("overlap: replace", "overlap: queue"),
        ("keep_runs: 3", "keep_runs: 0"),
        ("{every: 30s, ", "{"),
        ("replicated-job", "job"),
        ("\"${REPLICAS:-1}\"", "many"),
        ("type: bind, ", ""),
        ("    volumes:", "    volume:"),
    ];
    let wrong = mistakes.map(|(right, wrong)| OWN_FORMS.replace(right, wrong));
    let texts = Vec::from_iter([OWN_FORMS].into_iter().chain(wrong.iter().map(String::as_str)));
    for (text, violation) in texts.iter().zip(violations(&texts)) {
        let is_right = *text == OWN_FORMS;
        let loaded = loaded("/project/stack.yaml", text);
        assert_eq!(loaded.has_errors(), !is_right, "{text}\n{:?}", loaded.problems);
        assert_eq!(violation.is_none(), is_right, "{text}\n{violation:?}");
    }
}
