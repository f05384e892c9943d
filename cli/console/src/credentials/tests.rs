//! Logins from files and helpers in a temporary home folder.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};

use super::*;

/// A home folder with credential helpers; nothing outside of it is read.
struct Home {
    folder: tempfile::TempDir,
    inline: Option<String>,
}

impl Home {
    fn new() -> Self {
        Self { folder: tempfile::tempdir().unwrap(), inline: None }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        path
    }

    /// Creates a helper with this shell script; `$1` is the action.
    fn helper(&self, name: &str, script: &str) {
        let path = self.write(&format!("bin/docker-credential-{name}"), format!("#!/bin/sh\n{script}\n"));
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn sources(&self) -> LoginSources {
        let variable = |name: &str| match name {
            "HOME" => Some(self.folder.path().as_os_str().to_owned()),
            "XDG_RUNTIME_DIR" => Some(self.path("runtime").into_os_string()),
            "REGISTRY_AUTH_FILE" => Some(self.path("named.json").into_os_string()),
            "DOCKER_AUTH_CONFIG" => self.inline.clone().map(Into::into),
            _ => None,
        };
        let mut path = self.path("bin").into_os_string();
        path.push(":/usr/bin:/bin");
        LoginSources { search_path: Some(path), ..LoginSources::new(&variable, 1, "") }
    }

    fn store(&self) -> LoginStore {
        LoginStore::new(self.sources()).unwrap()
    }

    /// The logins for an image as `server user:secret`, and the warnings.
    async fn find(&self, image: &str) -> (Vec<String>, Vec<String>) {
        let found = Found::at(&self.sources(), vec![Server::of_image(image).unwrap()]).await;
        let line = |found: &FoundLogin| {
            let RegistryLogin { server, username, secret, identity_token, .. } = &found.login;
            format!("{server} {username}:{secret}{}", if *identity_token { " (token)" } else { "" })
        };
        (found.logins.iter().map(line).collect(), found.warnings.into_iter().map(String::from).collect())
    }
}

/// A login file for a registry; the password shows where the login came from.
fn login_file(key: &str, password: &str) -> String {
    json!({"auths": {key: entry(&format!("ana:{password}"))}}).to_string()
}

fn entry(auth: &str) -> Value {
    use base64::Engine;
    json!({"auth": base64::engine::general_purpose::STANDARD.encode(auth)})
}

#[tokio::test]
async fn first_source_with_a_login_for_the_registry_wins() {
    let mut home = Home::new();
    let files = ["named.json", ".docker/config.json", "runtime/containers/auth.json", ".config/containers/auth.json"];
    home.inline = Some(login_file("registry.example", "inline"));
    for file in files {
        home.write(file, login_file("registry.example", file));
    }
    assert_eq!(home.find("registry.example/app").await.0, ["registry.example ana:inline"]);
    home.inline = Some(login_file("other.example", "inline"));
    for file in files {
        let expected = format!("registry.example ana:{file}");
        assert_eq!(home.find("registry.example/app").await, (vec![expected], vec![]));
        fs::remove_file(home.path(file)).unwrap();
    }
    assert_eq!(home.find("registry.example/app").await, (vec![], vec![]));
}

#[tokio::test]
async fn registry_helper_precedes_default_helper_and_file_entries() {
    let home = Home::new();
    for name in ["own", "all"] {
        home.helper(
            name,
            &format!(r#"read server; echo '{{"ServerURL":"x","Username":"{name}","Secret":"'$server'"}}'"#),
        );
    }
    let auths = json!({"registry.example": entry("ana:entry"), "other.example": entry("ana:entry")});
    let table = [
        (
            json!({"credHelpers": {"registry.example": "own"}, "credsStore": "all"}),
            "own:registry.example",
            "all:other.example",
        ),
        (json!({"credHelpers": {"registry.example": "own"}}), "own:registry.example", "ana:entry"),
        (json!({"credsStore": "all"}), "all:registry.example", "all:other.example"),
        (json!({}), "ana:entry", "ana:entry"),
    ];
    for (mut config, of_registry, of_other) in table {
        config["auths"] = auths.clone();
        home.write(".docker/config.json", config.to_string());
        assert_eq!(home.find("registry.example/app").await.0, [format!("registry.example {of_registry}")], "{config}");
        assert_eq!(home.find("other.example/app").await.0, [format!("other.example {of_other}")], "{config}");
    }
}

#[tokio::test]
async fn docker_hub_is_found_by_dockers_key() {
    let home = Home::new();
    home.write(".docker/config.json", login_file("https://index.docker.io/v1/", "hub"));
    assert_eq!(home.find("postgres:16").await.0, ["docker.io ana:hub"]);
    home.helper("all", r#"read server; echo '{"Username":"<token>","Secret":"'$server'"}'"#);
    home.write(".docker/config.json", r#"{"credsStore": "all"}"#);
    assert_eq!(home.find("postgres:16").await.0, ["docker.io :https://index.docker.io/v1/ (token)"]);
}

#[tokio::test]
async fn all_forms_of_a_login_entry_are_read() {
    let home = Home::new();
    let table = [
        (entry("ana:pass:with:colons\0\0"), vec!["registry.example ana:pass:with:colons"]),
        (json!({"auth": "YW5hOng"}), vec!["registry.example ana:x"]),
        (json!({"username": "ana", "password": "x"}), vec!["registry.example ana:x"]),
        (json!({"auth": "YW5hOg==", "identitytoken": "t"}), vec!["registry.example :t (token)"]),
        (json!({}), vec![]),
        (json!({"email": "ana@example.org"}), vec![]),
    ];
    for (entry, expected) in table {
        home.write(".docker/config.json", json!({"auths": {"registry.example": entry}}).to_string());
        let (logins, warnings) = home.find("registry.example/app").await;
        assert_eq!((logins, warnings), (expected.into_iter().map(str::to_owned).collect(), vec![]), "{entry}");
    }
}

#[tokio::test]
async fn login_with_the_longest_path_wins() {
    let home = Home::new();
    let auths = json!({"quay.example": entry("a:host"), "quay.example/team/app": entry("a:app"), "quay.example/team": entry("a:team")});
    home.write("runtime/containers/auth.json", json!({"auths": auths}).to_string());
    for (image, expected) in [
        ("quay.example/team/app:1", "quay.example/team/app a:app"),
        ("quay.example/team/other", "quay.example/team a:team"),
        ("quay.example/teams/app", "quay.example a:host"),
    ] {
        assert_eq!(home.find(image).await.0, [expected], "{image}");
    }
}

#[tokio::test]
async fn failing_helper_is_a_warning_but_a_missing_login_is_not() {
    let home = Home::new();
    let table = [
        ("exit 1", "docker-credential-h: exit status: 1"),
        ("echo 'credentials not found in native keychain'; exit 1", ""),
        ("echo 'the keychain is locked'; exit 1", "docker-credential-h: the keychain is locked"),
        (r#"echo '{"Secret":"hunter2"}'; exit 1"#, "docker-credential-h: exit status: 1"),
        ("echo hunter2", "invalid answer from docker-credential-h"),
        ("yes hunter2", "invalid answer from docker-credential-h"),
    ];
    let file = home.write(".docker/config.json", r#"{"credsStore": "h"}"#).display().to_string();
    for (script, fault) in table {
        home.helper("h", script);
        let (logins, warnings) = home.find("registry.example/app").await;
        let expected = format!("no login for registry.example: {fault}; the helper is configured in {file}");
        let expected = if fault.is_empty() { vec![] } else { vec![expected] };
        assert_eq!((logins, warnings), (vec![], expected), "{script}");
    }
}

#[tokio::test]
async fn missing_or_invalid_helper_is_a_warning() {
    let home = Home::new();
    for (name, fault) in [
        ("desktop", "docker-credential-desktop is not installed, or not in PATH"),
        ("../../evil", "invalid name of a credential helper: ../../evil"),
    ] {
        home.write(".docker/config.json", json!({"credsStore": name}).to_string());
        let (logins, warnings) = home.find("postgres").await;
        assert!(logins.is_empty() && warnings.len() == 1 && warnings[0].contains(fault), "{warnings:?}");
    }
}

#[tokio::test]
async fn with_sudo_a_helper_runs_as_the_user_whose_file_names_it() {
    orch_test_needs::root();
    let home = Home::new();
    fs::set_permissions(home.folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
    home.helper("who", r#"echo '{"Username":"'$(id -u):$(id -g):$(id -G)'","Secret":"'$HOME'"}'"#);
    home.write("ana/.docker/config.json", r#"{"credsStore": "who"}"#);
    let users = format!("ana:x:1234:5678::{}:/bin/sh", home.path("ana").display());
    let variable = |name: &str| (name == "SUDO_UID").then(|| "1234".into());
    let sources = LoginSources { search_path: home.sources().search_path, ..LoginSources::new(&variable, 0, &users) };
    let found = Found::at(&sources, vec![Server::of_host("docker.io")]).await;
    let login = &found.logins.first().unwrap_or_else(|| panic!("{:?}", found.warnings)).login;
    assert_eq!((login.username.as_str(), PathBuf::from(&login.secret)), ("1234:5678:5678", home.path("ana")));
}

#[tokio::test]
async fn helper_without_an_answer_times_out() {
    let home = Home::new();
    home.helper("slow", "exec sleep 600");
    home.write(".docker/config.json", r#"{"credsStore": "slow"}"#);
    let sources = LoginSources { timeout: Duration::from_millis(50), ..home.sources() };
    let found = Found::at(&sources, vec![Server::of_host("docker.io")]).await;
    let warning = found.warnings.first().unwrap();
    assert!(
        found.logins.is_empty() && warning.contains("docker-credential-slow did not answer within 50ms"),
        "{warning}"
    );
}

#[tokio::test]
async fn invalid_file_is_a_warning_without_its_content_and_is_never_written() {
    let home = Home::new();
    let file = home.path(".docker/config.json");
    let good = login_file("registry.example", "hunter2");
    let table: [(Vec<u8>, &str); 7] = [
        ([b"\xef\xbb\xbf".as_slice(), good.as_bytes()].concat(), "begins with a byte order mark"),
        (Vec::new(), "is empty"),
        (b" \r\n".to_vec(), "is empty"),
        (b"hunter2".to_vec(), "is not a JSON object: error at line 1, column 1"),
        (b"\"hunter2\"".to_vec(), "is not a JSON object"),
        (good.as_bytes()[..20].to_vec(), "is not a JSON object"),
        (br#"{"auths": "hunter2"}"#.to_vec(), "has an invalid `auths`"),
    ];
    let server = Server::of_host("registry.example");
    let login = RegistryLogin { username: "ana".into(), secret: "new".into(), ..RegistryLogin::default() };
    for (content, reason) in table {
        home.write(".docker/config.json", &content);
        let (logins, warnings) = home.find("registry.example/app").await;
        assert!(logins.is_empty() && warnings[0].contains(reason) && !warnings[0].contains("hunter2"), "{warnings:?}");
        let fault = home.store().save(&server, &login).await.unwrap_err();
        assert!(fault.to_string().contains(reason), "{fault}");
        assert_eq!(fs::read(&file).unwrap(), content);
    }
    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    assert!(home.find("registry.example/app").await.1[0].contains("is a folder instead of a file"));
    assert!(home.store().save(&server, &login).await.is_err());
    // Windows line endings are accepted.
    fs::remove_dir(&file).unwrap();
    home.write(".docker/config.json", good.replace(',', ",\r\n") + "\r\n");
    assert_eq!(home.find("registry.example/app").await, (vec!["registry.example ana:hunter2".to_owned()], vec![]));
}

#[tokio::test]
async fn login_is_stored_in_dockers_file_without_changing_other_content() {
    let home = Home::new();
    let file = |auths: &str| {
        format!(
            "{{\n\t\"zebra\": {{\"b\": 1.10, \"a\": 2}},\n\t\"auths\": {{\n{auths}\n\t}},\n\t\"n\": 12345678901234567890123\n}}\n"
        )
    };
    let other = "\t\t\"other.example\": {\n\t\t\t\"auth\": \"eDp5\",\n\t\t\t\"more\": 1\n\t\t}";
    let before = file(&format!("\t\t\"https://registry.example/v1/\": {{\"auth\": \"b2xkOm9sZA==\"}},\n{other}"));
    let real = home.write("dotfiles/config.json", before);
    fs::set_permissions(&real, fs::Permissions::from_mode(0o644)).unwrap();
    fs::create_dir(home.path(".docker")).unwrap();
    symlink("../dotfiles/config.json", home.path(".docker/config.json")).unwrap();
    let server = Server::of_host("registry.example");
    let login = RegistryLogin { username: "ana".into(), secret: "a:b".into(), ..RegistryLogin::default() };
    let kept = home.store().save(&server, &login).await.unwrap();
    assert_eq!(kept, Stored::InFile(home.path(".docker/config.json")));
    assert!(fs::symlink_metadata(home.path(".docker/config.json")).unwrap().is_symlink());
    assert_eq!(fs::metadata(&real).unwrap().mode() & 0o777, 0o600);
    let new = "\t\t\"registry.example\": {\n\t\t\t\"auth\": \"YW5hOmE6Yg==\"\n\t\t}";
    assert_eq!(fs::read_to_string(&real).unwrap(), file(&format!("{other},\n{new}")));
    assert_eq!(home.find("registry.example/app").await.0, ["registry.example ana:a:b"]);
    assert!(home.store().remove(&server).await.unwrap());
    assert!(!home.store().remove(&server).await.unwrap());
    assert_eq!(fs::read_to_string(&real).unwrap(), file(other));
}

#[tokio::test]
async fn login_is_stored_by_the_helper_that_the_file_names() {
    let home = Home::new();
    home.helper(
        "file",
        r#"cd "$(dirname "$0")"
case $1 in
store) cat > kept ;;
get) if [ -e kept ]; then cat kept; else echo 'credentials not found in native keychain'; exit 1; fi ;;
erase) rm kept ;;
list) if [ -e kept ]; then echo '{"https://index.docker.io/v1/":"ana"}'; else echo '{}'; fi ;;
esac"#,
    );
    let file = home.write(
        ".docker/config.json",
        json!({"credsStore": "file", "auths": {"docker.io": entry("old:old")}}).to_string(),
    );
    let hub = Server::of_host("docker.io");
    let login = RegistryLogin { secret: "token".into(), identity_token: true, ..RegistryLogin::default() };
    let store = home.store();
    assert_eq!(store.save(&hub, &login).await.unwrap(), Stored::ByHelper("docker-credential-file".to_owned()));
    let text: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    assert_eq!(text, json!({"credsStore": "file", "auths": {"https://index.docker.io/v1/": {}}}));
    assert_eq!(home.find("postgres").await.0, ["docker.io :token (token)"]);
    assert_eq!(store.servers().await.unwrap(), BTreeSet::from([hub.clone()]));
    assert!(store.remove(&hub).await.unwrap());
    assert!(store.servers().await.unwrap().is_empty());
    assert_eq!(home.find("postgres").await, (vec![], vec![]));
}
