//! Git repositories as build contexts and sources of `ADD`. `git` runs without the settings, keys and logins of the agent's user.

use std::io::{self, Read};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use orch_dockerfile::login::HttpAddress;
use orch_dockerfile::plan::{GitOptions, Permissions};
use orch_engine::rights::Rights;

use crate::cancel::Cancel;
use crate::copy::Downloads;
use crate::error::StepFailure;
use crate::ssh::AgentSocket;

/// A repository that needs longer to clone is not one for a build.
const GIT_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Only the agent and `ssh`, which has its rights, use the socket.
const SOCKET_PERMISSIONS: Permissions = Permissions { mode: 0o600, uid: 0, gid: 0 };

/// A repository and the revision to fetch.
pub(crate) struct Repository<'r> {
    /// May end in `#reference:folder`.
    pub(crate) url: &'r str,
    /// The beginning of the expected commit.
    pub(crate) checksum: Option<&'r str>,
    pub(crate) keep_git_dir: bool,
    pub(crate) options: GitOptions,
    /// The value of `Authorization` for its server.
    pub(crate) authorization: Option<&'r str>,
}

/// Credentials and known hosts for git.
pub(crate) struct GitAccess<'a> {
    /// The builder's folder: it keeps the keys of the SSH servers that were seen before.
    folder: &'a Path,
    /// The socket of the user's SSH agent.
    agent: Option<&'a str>,
    rights: &'a Rights,
}

impl<'a> GitAccess<'a> {
    pub(crate) fn new(folder: &'a Path, agent: Option<&'a String>, rights: &'a Rights) -> Self {
        Self { folder, agent: agent.map(String::as_str), rights }
    }

    /// Clones a repository into `folder` and returns the commit and the wanted folder in it.
    pub(crate) fn clone_into(
        &self,
        wanted: &Repository<'_>,
        folder: &Path,
        cancel: &Cancel,
    ) -> Result<(String, String), StepFailure> {
        let url = wanted.url;
        let (address, fragment) = url.split_once('#').unwrap_or((url, ""));
        let (reference, subfolder) = fragment.split_once(':').unwrap_or((fragment, ""));
        let reference = if reference.is_empty() { "HEAD" } else { reference };
        if reference.starts_with('-') || address.starts_with('-') {
            return Err(StepFailure::new(format!("invalid git address {url:?}")));
        }
        let is_ssh = address.starts_with("ssh://") || !address.contains("://");
        let agent = self.agent.filter(|_| is_ssh).map(|agent| self.connect(agent)).transpose()?;
        let socket = agent.as_ref().map(|(folder, _)| folder.path().join("agent"));
        let (origin, logins) = origin_and_logins(address, wanted.authorization);
        let known_hosts = self.folder.join("known_hosts");
        let git = |args: &[&str]| git(folder, args, &known_hosts, socket.as_deref(), &logins, cancel);
        git(&["init", "--quiet"])?;
        // Relative addresses of submodules start here.
        git(&["remote", "add", "--", "origin", &origin])?;
        let pinned = wanted.checksum.filter(|_| wanted.options.fetches_by_commit);
        let revision = pinned.unwrap_or(reference);
        let is_commit = revision.len() >= 40 && revision.bytes().all(|byte| byte.is_ascii_hexdigit());
        let shallow = git(&["fetch", "--quiet", "--depth=1", "--no-tags", "--", address, revision]);
        if let Err(failure) = shallow {
            if failure.message.contains("Permission denied") && self.agent.is_none() {
                return Err(failure.hint("`--ssh default` lets the build use your SSH agent"));
            }
            if failure.message.contains("could not read Username") {
                return Err(
                    failure.hint("the server wants a login: pass a valid token with `--secret id=GIT_AUTH_TOKEN`")
                );
            }
            // Some servers refuse to send a single commit.
            let all = if is_commit { "+refs/heads/*:refs/remotes/origin/*" } else { revision };
            git(&["fetch", "--quiet", "--", address, all])?;
        }
        let fetched = if is_commit { revision } else { "FETCH_HEAD" };
        git(&["checkout", "--quiet", "--force", fetched])?;
        let commit = git(&["rev-parse", "HEAD"])?.trim().to_owned();
        if let Some(expected) = wanted.checksum.filter(|expected| !commit.starts_with(expected)) {
            return Err(StepFailure::new(format!("{url} is at commit {commit}, not {expected}")));
        }
        if wanted.keep_git_dir {
            // Tools such as `git describe` take a project's version from this name.
            let name = if is_commit {
                reference.starts_with("refs/").then(|| reference.to_owned())
            } else {
                fetched_reference(&String::from_utf8_lossy(&std::fs::read(folder.join(".git/FETCH_HEAD"))?))
            };
            name.map(|name| git(&["update-ref", &name, fetched])).transpose()?;
        }
        if !wanted.options.skips_submodules {
            git(&["submodule", "update", "--quiet", "--init", "--recursive", "--depth=1"])?;
        }
        let time = wanted.options.has_commit_times.then(|| git(&["log", "-1", "--format=%ct"])).transpose()?;
        if !wanted.keep_git_dir {
            orch_engine::depth::remove_all(folder.join(".git"))?;
        }
        if let Some(time) = time {
            set_times(folder, time.trim().parse().unwrap_or_default())?;
        }
        Ok((commit, subfolder.to_owned()))
    }

    /// A socket that leads to the user's SSH agent with the rights of that user.
    fn connect(&self, agent: &str) -> io::Result<(Downloads, AgentSocket)> {
        let folder = Downloads::new(&self.folder.join("tmp"))?;
        let socket = AgentSocket::open(&folder.path().join("agent"), agent, self.rights, SOCKET_PERMISSIONS)?;
        Ok((folder, socket))
    }
}

/// The address of the remote `origin`, and git's settings with the logins for its server, which submodules there get as well. No
/// login may be in `.git`: an image may keep that folder.
fn origin_and_logins(address: &str, authorization: Option<&str>) -> (String, Vec<(String, String)>) {
    let Some(HttpAddress { scheme, user, host, rest }) = HttpAddress::parse(address) else {
        return (address.to_owned(), Vec::new());
    };
    let server = format!("{scheme}://{host}/");
    let header = authorization.map(|value| (format!("http.{server}.extraHeader"), format!("Authorization: {value}")));
    let user = user.map(|user| (format!("url.{scheme}://{user}@{host}/.insteadOf"), server));
    (format!("{scheme}://{host}{rest}"), header.into_iter().chain(user).collect())
}

/// The full name of the reference in `FETCH_HEAD`, whose line says `tag 'v1' of ADDRESS`; `None` for `HEAD` and commits.
fn fetched_reference(fetch_head: &str) -> Option<String> {
    let (kind, rest) = fetch_head.lines().next()?.splitn(3, '\t').nth(2)?.split_once('\'')?;
    let (name, _) = rest.split_once("' of ")?;
    match kind {
        "tag " => Some(format!("refs/tags/{name}")),
        "branch " => Some(format!("refs/heads/{name}")),
        _ => name.starts_with("refs/").then(|| name.to_owned()),
    }
}

/// Gives a folder and everything in it one time of modification. Links are not followed.
fn set_times(folder: &Path, seconds: i64) -> io::Result<()> {
    let time = TimeSpec::new(seconds, 0);
    let mut paths = vec![folder.to_owned()];
    while let Some(path) = paths.pop() {
        if path.symlink_metadata()?.is_dir() {
            for entry in std::fs::read_dir(&path)? {
                paths.push(entry?.path());
            }
        }
        utimensat(AT_FDCWD, &path, &time, &time, UtimensatFlags::NoFollowSymlink)?;
    }
    Ok(())
}

/// `ssh` asks nothing, uses only keys of the agent, and remembers the key of a server that it sees for the first time.
fn ssh_command(known_hosts: &Path) -> String {
    let known_hosts = known_hosts.display().to_string().replace('\'', "'\\''");
    format!(
        "ssh -F /dev/null -o BatchMode=yes -o IdentityFile=none -o StrictHostKeyChecking=accept-new \
         -o 'UserKnownHostsFile=\"{known_hosts}\"'"
    )
}

/// The line that says why git has failed. After a failure of `ssh` its own reason comes before git's.
fn reason(errors: &str) -> &str {
    let lines: Vec<&str> = errors.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let of_ssh = lines.iter().position(|line| line.contains("Could not read from remote repository"));
    let line = match of_ssh {
        Some(at) => lines.get(at.saturating_sub(1)),
        None => lines.last(),
    };
    line.map_or("it gave no reason", |line| line.trim_start_matches("fatal: "))
}

/// Runs git without the settings of the host or its users, with the protocols of published repositories only.
fn git(
    folder: &Path,
    args: &[&str],
    known_hosts: &Path,
    agent: Option<&Path>,
    settings: &[(String, String)],
    cancel: &Cancel,
) -> Result<String, StepFailure> {
    let mut command = Command::new("git");
    command.args(["-c", "protocol.allow=never", "-c", "core.hooksPath=/dev/null", "-c", "core.symlinks=true"]);
    for protocol in ["https", "http", "git", "ssh"] {
        command.args(["-c", &format!("protocol.{protocol}.allow=always")]);
    }
    command.args(args).current_dir(folder).env_clear();
    for (name, value) in std::env::vars_os() {
        let is_kept = name.to_str().is_some_and(|name| name == "PATH" || name.to_ascii_lowercase().ends_with("_proxy"));
        if is_kept {
            command.env(name, value);
        }
    }
    command.env("GIT_TERMINAL_PROMPT", "0").env("GIT_CONFIG_NOSYSTEM", "1").env("GIT_CONFIG_GLOBAL", "/dev/null");
    command.env("HOME", "/nonexistent").env("LC_ALL", "C").env("GIT_SSH_COMMAND", ssh_command(known_hosts));
    command.envs(agent.map(|agent| ("SSH_AUTH_SOCK", agent)));
    // Every user of the host can read arguments, and these settings have secrets.
    command.env("GIT_CONFIG_COUNT", settings.len().to_string());
    for (at, (name, value)) in settings.iter().enumerate() {
        command.env(format!("GIT_CONFIG_KEY_{at}"), name).env(format!("GIT_CONFIG_VALUE_{at}"), value);
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            StepFailure::new("cannot run git: it is not installed on this node").hint("install the package `git`")
        }
        _ => StepFailure::new(format!("cannot run git: {error}")),
    })?;
    let begun = std::time::Instant::now();
    let read = |from: Option<Box<dyn Read + Send>>| {
        std::thread::spawn(move || {
            let mut text = String::new();
            from.map(|from| from.take(64 << 10).read_to_string(&mut text));
            text
        })
    };
    let output = read(child.stdout.take().map(|pipe| Box::new(pipe) as _));
    let errors = read(child.stderr.take().map(|pipe| Box::new(pipe) as _));
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if cancel.is_cancelled() || begun.elapsed() > GIT_TIMEOUT {
            child.kill()?;
            child.wait()?;
            cancel.check()?;
            return Err(StepFailure::new("git takes too long"));
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    let [output, errors] = [output, errors].map(|thread| thread.join().unwrap_or_default());
    if status.success() {
        return Ok(output);
    }
    Err(StepFailure::new(format!("git {} failed: {}", args[0], reason(&errors))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_of_a_failure_is_the_line_that_explains_it() {
        let of_ssh = "Warning: Permanently added 'a' to the list of known hosts.\nme@a: Permission denied (publickey).\n\
                      fatal: Could not read from remote repository.\n\nPlease make sure you have the correct access rights\n\
                      and the repository exists.\n";
        assert_eq!(reason(of_ssh), "me@a: Permission denied (publickey).");
        assert_eq!(reason("fatal: couldn't find remote ref nope\n"), "couldn't find remote ref nope");
        assert_eq!(reason(""), "it gave no reason");
    }
}
