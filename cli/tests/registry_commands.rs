//! Registry commands, run as by a user, against a mock agent that records the requests and returns scripted events.

#![allow(clippy::unwrap_used, reason = "the lint knows test functions, but not the functions that they share")]

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// Responses of the mock agent, and the requests that it received.
#[derive(Default)]
struct Script {
    /// Images on the node.
    here: Vec<&'static str>,
    /// Events of a transfer, one JSON object per line.
    events: String,
    /// Response to all other requests.
    answer: Value,
    /// Whether the response is an error.
    refuses: bool,
    requests: Mutex<Vec<Value>>,
}

/// A home folder, which is also the working folder, and a mock agent.
struct MockAgent {
    folder: tempfile::TempDir,
    script: Arc<Script>,
}

/// Result of a command.
#[derive(Debug)]
struct CommandResult {
    code: i32,
    stdout: String,
    stderr: String,
}

async fn answer(State(script): State<Arc<Script>>, Json(body): Json<Value>) -> (StatusCode, String) {
    let status = if script.refuses { StatusCode::FORBIDDEN } else { StatusCode::OK };
    // Only requested images have events.
    let images = body["images"].to_string();
    let is_requested = |line: &&str| {
        let event: Value = serde_json::from_str(line).unwrap();
        images.contains(&event["image"].to_string())
    };
    let events: String = script.events.split_inclusive('\n').filter(is_requested).collect();
    script.requests.lock().unwrap().push(body);
    (status, if script.events.is_empty() { script.answer.to_string() } else { events })
}

impl MockAgent {
    async fn new(script: Script) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let script = Arc::new(script);
        let images = async |State(script): State<Arc<Script>>| {
            let image = |name: &&str| json!({"id": "sha256:1", "references": [name], "size": 1, "created": "", "containers": 0});
            Json(script.here.iter().map(image).collect::<Vec<_>>())
        };
        let mut router = Router::new().route("/v1/images", get(images));
        for path in
            ["/v1/images/pull", "/v1/images/push", "/v1/images/outdated", "/v1/registry/login", "/v1/registry/search"]
        {
            router = router.route(path, post(answer));
        }
        let listener = tokio::net::UnixListener::bind(folder.path().join("agent.sock")).unwrap();
        tokio::spawn(axum::serve(listener, router.with_state(script.clone())).into_future());
        Self { folder, script }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        std::fs::write(self.path(name), text).unwrap();
    }

    async fn orch(&self, line: &str) -> CommandResult {
        self.orch_with(line, "").await
    }

    async fn orch_with(&self, line: &str, stdin: &str) -> CommandResult {
        let mut child = Command::new(env!("CARGO_BIN_EXE_orch"))
            .args(line.split(' '))
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("HOME", self.folder.path())
            .env("XDG_RUNTIME_DIR", self.folder.path())
            .env("ORCH_HOST", format!("unix://{}", self.path("agent.sock").display()))
            .current_dir(self.folder.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // The command may exit without reading it.
        let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes()).await;
        let output = child.wait_with_output().await.unwrap();
        CommandResult {
            code: output.status.code().unwrap(),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap().replace(&self.folder.path().display().to_string(), "~"),
        }
    }

    fn requests(&self) -> Vec<Value> {
        self.script.requests.lock().unwrap().clone()
    }
}

/// Events as lines of JSON.
fn events(events: &[Value]) -> String {
    events.iter().map(|event| format!("{event}\n")).collect()
}

#[tokio::test]
async fn pull_sends_only_the_login_of_its_registry() {
    let events = events(&[
        json!({"image": "registry.example/app:1", "stage": "pulling", "total": 2_000_000, "from": "registry.example"}),
        json!({"image": "registry.example/app:1", "stage": "pulling", "current": 1_000_000, "total": 2_000_000, "warnings": ["the tag is old"]}),
        json!({"image": "registry.example/app:1", "stage": "done", "current": 2_000_000, "total": 2_000_000}),
    ]);
    let agent = MockAgent::new(Script { events, ..Script::default() }).await;
    agent.write(
        ".docker/config.json",
        r#"{"auths": {"registry.example": {"auth": "YW5hOmh1bnRlcjI="}, "other.example": {"auth": "YW5hOm90aGVy"}}}"#,
    );
    let result = agent.orch("image pull --platform linux/arm64 registry.example/app:1").await;
    assert_eq!((result.code, result.stdout.as_str()), (0, "registry.example/app:1\n"), "{result:?}");
    assert_eq!(
        result.stderr,
        "image registry.example/app:1  Pulling 2.0MB from registry.example
warning: registry.example/app:1: the tag is old
image registry.example/app:1  Pulled 2.0MB
"
    );
    let login = json!({"server": "registry.example", "username": "ana", "secret": "hunter2", "identity_token": false});
    let image = json!({"name": "registry.example/app:1", "platform": "linux/arm64", "when": "always"});
    assert_eq!(agent.requests(), [json!({"images": [image], "logins": [login]})]);
    let result = agent.orch("image pull -q registry.example/app:1").await;
    assert_eq!((result.stdout.as_str(), result.stderr.contains("Pull")), ("registry.example/app:1\n", false));
}

#[tokio::test]
async fn failed_images_are_all_reported_with_similar_names() {
    let failed = |image: &str, message: &str, hint: &str| json!({"image": image, "stage": "failed", "error": {"code": "not_found", "message": message, "hint": hint}});
    let events = events(&[
        failed("postgers:16", "docker.io has no postgers:16", ""),
        json!({"image": "redis:7", "stage": "up_to_date"}),
        failed("registry.example/app", "registry.example says: denied", "`orch login registry.example`"),
    ]);
    let agent = MockAgent::new(Script { events, here: vec!["postgres:16"], ..Script::default() }).await;
    let result = agent.orch("image pull -q postgers:16 redis:7 registry.example/app nginx").await;
    assert_eq!((result.code, result.stdout.as_str()), (1, "redis:7\n"), "{result:?}");
    assert_eq!(
        result.stderr,
        "error: docker.io has no postgers:16

hint: did you mean postgres:16, which is on this node?
error: registry.example/app: registry.example says: denied

hint: `orch login registry.example`
error: the agent did not report a result for nginx

hint: run the command again; completed layers are kept
"
    );
}

#[tokio::test]
async fn stack_pull_pulls_needed_images_and_reports_skipped_services() {
    let events = events(&[
        json!({"image": "registry.example/api", "stage": "failed", "error": {"code": "not_found", "message": "registry.example has no api"}}),
        json!({"image": "redis:7", "stage": "up_to_date"}),
    ]);
    let agent = MockAgent::new(Script { events, ..Script::default() }).await;
    agent.write(
        "compose.yaml",
        "name: s
services:
  web: {build: ., depends_on: [cache]}
  api: {build: ., image: registry.example/api}
  cache: {image: redis:7, platform: linux/arm64}
",
    );
    let result = agent.orch("pull").await;
    assert_eq!(result.code, 0, "{result:?}");
    assert_eq!(
        result
            .stderr
            .lines()
            .filter(|line| line.starts_with("service ") || line.starts_with("warning: "))
            .collect::<Vec<_>>(),
        [
            "service web is skipped: its image must be built",
            "warning: registry.example/api: registry.example has no api; it must be built"
        ],
    );
    let result = agent.orch("pull --include-deps --ignore-buildable web").await;
    assert_eq!(result.code, 0, "{result:?}");
    let images: Vec<Value> = agent.requests().iter().map(|request| request["images"].clone()).collect();
    let image = |name: &str, platform: &str| json!({"name": name, "platform": platform, "when": "always"});
    let redis = image("redis:7", "linux/arm64");
    assert_eq!(images, [json!([redis, image("registry.example/api", "")]), json!([redis])]);
}

#[tokio::test]
async fn push_prints_the_digest() {
    let events = events(&[json!({"image": "registry.example/app:1", "stage": "done", "digest": "sha256:abc"})]);
    let agent =
        MockAgent::new(Script { events, here: vec!["registry.example/app:1", "redis:7"], ..Script::default() }).await;
    let result = agent.orch("image push --compression zstd -a registry.example/app").await;
    assert_eq!((result.code, result.stdout.as_str()), (0, "registry.example/app:1@sha256:abc\n"), "{result:?}");
    assert_eq!(agent.requests(), [json!({"images": ["registry.example/app:1"], "logins": [], "compression": "zstd"})]);
}

#[tokio::test]
async fn login_is_stored_after_the_registry_accepts_it_and_removed_by_logout() {
    let agent = MockAgent::new(Script { answer: json!({"identity_token": ""}), ..Script::default() }).await;
    let result = agent.orch_with("login -u ana --password-stdin Registry.example", "hunter2\n").await;
    assert_eq!((result.code, result.stdout.as_str()), (0, ""), "{result:?}");
    assert_eq!(
        result.stderr,
        "logged in to registry.example; the password is stored unencrypted in ~/.docker/config.json\n"
    );
    assert_eq!(agent.requests()[0]["login"]["secret"], "hunter2");
    let file = agent.path(".docker/config.json");
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let kept: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    assert_eq!(kept, json!({"auths": {"registry.example": {"auth": "YW5hOmh1bnRlcjI="}}}));
    assert_eq!(agent.orch("logout registry.example").await.stderr, "logged out of registry.example\n");
    assert_eq!(agent.orch("logout registry.example").await.stderr, "not logged in to registry.example\n");
    assert_eq!(agent.orch("logout --all").await.stderr, "no logins in ~/.docker/config.json\n");
}

#[tokio::test]
async fn rejected_login_is_not_stored() {
    let error =
        json!({"error": {"code": "forbidden", "message": "registry.example does not accept the password of ana"}});
    let agent = MockAgent::new(Script { answer: error, refuses: true, ..Script::default() }).await;
    let result = agent.orch_with("login -u ana --password-stdin registry.example", "hunter2").await;
    assert_eq!(result.code, 1, "{result:?}");
    assert_eq!(result.stderr, "error: registry.example does not accept the password of ana\n");
    assert!(!agent.path(".docker").exists());
    for (line, stdin) in [
        ("login registry.example", ""),
        ("login -u ana registry.example", "x"),
        ("login -u ana --password-stdin", "\n"),
    ] {
        assert_eq!(agent.orch_with(line, stdin).await.code, 2, "{line}");
    }
}

#[tokio::test]
async fn outdated_and_search_print_tables() {
    let states = json!([
        {"image": "redis:7", "here": "sha256:aaaaaaaaaaaaaaaa", "registry": "sha256:bbbbbbbbbbbbbbbb", "outdated": true},
        {"image": "me/app:1", "here": "", "registry": "", "outdated": false, "error": "denied"}
    ]);
    let agent = MockAgent::new(Script { answer: states, here: vec!["redis:7", "me/app:1"], ..Script::default() }).await;
    let result = agent.orch("outdated").await;
    assert_eq!(
        result.stdout,
        "IMAGE      STATE             HERE           REGISTRY
redis:7    outdated          aaaaaaaaaaaa   bbbbbbbbbbbb
me/app:1   unknown: denied   -              -
",
        "{result:?}"
    );
    let found = json!([{"name": "redis", "description": "A store\nof data in memory that is fast and that many people use", "stars": 9, "official": true}]);
    let agent = MockAgent::new(Script { answer: found, ..Script::default() }).await;
    let result = agent.orch("image search --limit 3 redis").await;
    assert_eq!(
        result.stdout,
        "NAME    DESCRIPTION                                     STARS   OFFICIAL
redis   A store of data in memory that is fast and t…   9       yes
",
        "{result:?}"
    );
    assert_eq!(agent.requests(), [json!({"term": "redis", "limit": 3, "logins": []})]);
}
