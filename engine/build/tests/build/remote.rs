//! Sources that are not in the context: git repositories, downloads and here-documents.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use orch_build::{BuildError, Built, Cancel, ContextAccess};
use orch_engine::image::Digest;
use orch_engine::rights::Rights;

use crate::support::Bench;

/// `x-access-token:sesame`.
const LOGIN: &str = "Basic eC1hY2Nlc3MtdG9rZW46c2VzYW1l";
/// The time of all commits.
const COMMIT_TIME: u64 = 1_500_000_000;

fn git(folder: &Path, command: &str) -> String {
    let mut git = Command::new("git");
    git.args(["-c", "user.name=a", "-c", "user.email=a@example.org"]).args(command.split(' ')).current_dir(folder);
    git.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_COMMITTER_DATE", format!("{COMMIT_TIME} +0000"));
    let output = git.output().unwrap();
    assert!(output.status.success(), "git {command}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Git over HTTP. Repositories whose names begin with `private` want [`LOGIN`]; the others refuse every login.
struct Forge {
    folder: tempfile::TempDir,
    host: String,
}

impl Forge {
    fn start() -> Self {
        orch_test_needs::program("git");
        let (folder, listener) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        let (host, root) = (listener.local_addr().unwrap().to_string(), folder.path().to_owned());
        std::thread::spawn(move || listener.incoming().for_each(|connection| serve(&connection.unwrap(), &root)));
        Self { folder, host }
    }

    fn url(&self, name: &str) -> String {
        format!("http://{}/{name}.git", self.host)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(format!("{name}.git"))
    }

    /// Commits a file `name`, and a submodule `sub` with its address and commit. Returns the commit.
    fn publish(&self, name: &str, text: &str, submodule: Option<(&str, &str)>) -> String {
        let path = self.path(name);
        fs::create_dir_all(&path).unwrap();
        git(&path, "init -q -b main");
        fs::write(path.join(name), text).unwrap();
        if let Some((url, _)) = submodule {
            fs::write(path.join(".gitmodules"), format!("[submodule \"sub\"]\npath = sub\nurl = {url}\n")).unwrap();
        }
        git(&path, "add .");
        if let Some((_, commit)) = submodule {
            git(&path, &format!("update-index --add --cacheinfo 160000,{commit},sub"));
        }
        git(&path, "commit -qm text");
        git(&path, "rev-parse HEAD")
    }
}

fn serve(mut connection: &TcpStream, root: &Path) {
    let mut reader = BufReader::new(connection);
    let head: Vec<String> = reader.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(&format!("{name}: "))).unwrap_or_default();
    let mut body = vec![0; header("Content-Length").parse().unwrap_or(0)];
    reader.read_exact(&mut body).unwrap();
    let [method, target, _] = head[0].split(' ').collect::<Vec<_>>()[..] else { panic!("{head:?}") };
    if header("Authorization") != if target.starts_with("/private") { LOGIN } else { "" } {
        return connection.write_all(b"HTTP/1.0 401 No\r\nWWW-Authenticate: Basic realm=\"git\"\r\n\r\n").unwrap();
    }
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut backend = Command::new("git");
    backend.arg("http-backend").env("GIT_PROJECT_ROOT", root).stdin(Stdio::piped()).stdout(Stdio::piped());
    backend.envs([
        ("GIT_HTTP_EXPORT_ALL", "1"),
        ("REQUEST_METHOD", method),
        ("PATH_INFO", path),
        ("QUERY_STRING", query),
    ]);
    backend.envs([("CONTENT_TYPE", header("Content-Type")), ("GIT_PROTOCOL", header("Git-Protocol"))]);
    let mut backend = backend.spawn().unwrap();
    backend.stdin.take().unwrap().write_all(&body).unwrap();
    let answer = backend.wait_with_output().unwrap().stdout;
    connection.write_all(&[b"HTTP/1.0 200 OK\r\n", &answer[..]].concat()).unwrap();
}

fn secrets(list: &[(&str, &str)]) -> BTreeMap<String, Vec<u8>> {
    list.iter().map(|(name, value)| ((*name).to_owned(), value.as_bytes().to_vec())).collect()
}

/// Builds instructions without a context.
fn build(bench: &Bench, instructions: &str, with: &[(&str, &str)]) -> Result<Built, BuildError> {
    let mut request = bench.request(&format!("FROM scratch\n{instructions}\n"));
    (request.context, request.settings.secrets) = (None, secrets(with));
    bench.run(&request)
}

/// The files of the last image.
fn unpacked(bench: &Bench) -> tempfile::TempDir {
    let (mut archive, folder) = (Vec::new(), tempfile::tempdir().unwrap());
    bench.engine.write_files("try", &mut archive).unwrap();
    tar::Archive::new(archive.as_slice()).unpack(&folder).unwrap();
    folder
}

/// The file `name` of a context that is fetched.
fn from_context(bench: &Bench, url: &str, with: &[(&str, &str)], name: &str) -> Option<String> {
    let access = ContextAccess { ssh: None, secrets: &secrets(with), rights: &Rights::default(), keep_git_dir: false };
    bench.builder.fetch_context(&bench.host, url, &access, &Cancel::default()).unwrap().read(name).unwrap()
}

#[test]
fn only_paths_need_a_context() {
    let (bench, forge) = (Bench::new(), Forge::start());
    forge.publish("app", "code", None);
    let instructions =
        format!("COPY <<EOF /text\nhi\nEOF\nADD --link http://h.test/file /\nADD {} /", forge.url("app"));
    let first = build(&bench, &instructions, &[]).unwrap();
    assert_eq!(bench.files(), "app 644 0:0 code\nfile 600 0:0 content of http://h.test/file\ntext 644 0:0 hi");
    assert_eq!(build(&bench, &instructions, &[]).unwrap().id, first.id);
    assert!(build(&bench, "COPY a /", &[]).unwrap_err().to_string().contains("the build has no context"));
}

#[test]
fn kept_git_folder_has_its_origin_and_its_reference() {
    let (bench, forge) = (Bench::new(), Forge::start());
    let (commit, url) = (forge.publish("app", "code", None), forge.url("app"));
    for command in ["tag -a -m release v1.2.3", "tag light", "update-ref refs/pull/1/head HEAD"] {
        git(&forge.path("app"), command);
    }
    // The cache must not answer with these files.
    build(&bench, &format!("ADD {url}#v1.2.3 /"), &[]).unwrap();
    for (reference, command, expected) in [
        ("#v1.2.3", "describe", "v1.2.3"),
        ("?tag=light", "describe --tags", "light"),
        ("#main", "rev-parse refs/heads/main", &commit),
        ("#refs/pull/1/head", "rev-parse refs/pull/1/head", &commit),
        ("", "rev-parse HEAD", &commit),
    ] {
        build(&bench, &format!("ADD --keep-git-dir=true {url}{reference} /"), &[]).unwrap();
        let files = unpacked(&bench);
        assert_eq!(git(files.path(), command), expected);
        assert_eq!(git(files.path(), "remote get-url origin"), url);
    }
    assert!(from_context(&bench, &format!("{url}?keep-git-dir"), &[], ".git/HEAD").is_some());
}

#[test]
fn logins_reach_relative_submodules_and_stay_out_of_the_image() {
    let (bench, forge) = (Bench::new(), Forge::start());
    let library = forge.publish("private-lib", "library", None);
    forge.publish("private", "code", Some(("../private-lib.git", &library)));
    let url = forge.url("private");
    let refused = build(&bench, &format!("ADD {url} /"), &[]).unwrap_err();
    assert!(format!("{refused:?}").contains("--secret id=GIT_AUTH_TOKEN"), "{refused:?}");
    let (of_host, with_password) =
        (format!("GIT_AUTH_TOKEN.{}", forge.host), url.replace("//", "//x-access-token:sesame@"));
    for (url, with) in [
        (&url, &[("GIT_AUTH_TOKEN", "sesame\n")][..]),
        (&url, &[("GIT_AUTH_HEADER", LOGIN)]),
        (&url, &[("GIT_AUTH_HEADER", "other"), (&of_host, "sesame")]),
        (&with_password, &[]),
    ] {
        build(&bench, &format!("ADD --keep-git-dir=true {url} /"), with).unwrap();
        let files = unpacked(&bench);
        assert_eq!(fs::read_to_string(files.path().join("sub/private-lib")).unwrap(), "library");
        let found = Command::new("grep").args(["-rl", "-e", "sesame", "-e", LOGIN]).arg(files.path()).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&found.stdout), "");
        assert_eq!(from_context(&bench, url, with, "private").as_deref(), Some("code"));
    }
}

#[test]
fn token_does_not_reach_the_server_of_a_submodule_elsewhere() {
    let (bench, forge, other) = (Bench::new(), Forge::start(), Forge::start());
    let library = other.publish("lib", "library", None);
    forge.publish("private", "code", Some((&other.url("lib"), &library)));
    let found = from_context(&bench, &forge.url("private"), &[("GIT_AUTH_TOKEN", "sesame")], "sub/lib");
    assert_eq!(found.as_deref(), Some("library"));
}

#[test]
fn options_of_the_address_choose_submodules_times_and_commit() {
    let (bench, forge) = (Bench::new(), Forge::start());
    let library = forge.publish("lib", "library", None);
    let first = forge.publish("app", "old", Some(("../lib.git", &library)));
    let add = |query: &str| build(&bench, &format!("ADD {}?branch=main&{query} /", forge.url("app")), &[]);
    let modified = |path: PathBuf| path.metadata().unwrap().modified().unwrap().duration_since(std::time::UNIX_EPOCH);
    add("submodules=false").unwrap();
    assert!(!bench.files().contains("library"));
    add("").unwrap();
    assert!(bench.files().contains("sub/lib 644 0:0 library"));
    add("mtime=commit").unwrap();
    let files = unpacked(&bench);
    assert_eq!(["app", "sub/lib"].map(|name| modified(files.path().join(name)).unwrap().as_secs()), [COMMIT_TIME; 2]);
    forge.publish("app", "new", Some(("../lib.git", &library)));
    assert!(add(&format!("checksum={first}")).unwrap_err().to_string().contains("is at commit"));
    add(&format!("checksum={first}&fetch-by-commit")).unwrap();
    assert!(bench.files().contains("app 644 0:0 old"));
}

#[test]
fn downloads_log_in_with_the_secret_of_their_host() {
    let bench = Bench::new();
    let with = [("HTTP_AUTH_TOKEN_a.test", "t\n"), ("HTTP_AUTH_HEADER_b.test", "Basic x"), ("GIT_AUTH_TOKEN", "git")];
    let checksum = Digest::of(b"content of https://c.test/c");
    let instructions =
        format!("ADD https://a.test:8443/a https://b.test/b /\nADD --checksum={checksum} https://c.test/c /");
    build(&bench, &instructions, &with).unwrap();
    from_context(&bench, "https://a.test/Dockerfile", &with, "Dockerfile").unwrap();
    let sent = |value: &str| (Some(value.to_owned()), false);
    assert_eq!(
        *bench.host.downloads.lock().unwrap(),
        [sent("Bearer t"), sent("Basic x"), (None, true), sent("Bearer t")]
    );
    let error = build(&bench, "ADD https://a.test/a /", &[("HTTP_AUTH_TOKEN_a.test", "t\nOther: x")]).unwrap_err();
    assert!(error.to_string().contains("the secret HTTP_AUTH_TOKEN_a.test is not one line"), "{error}");
}
