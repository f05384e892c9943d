//! Runs commands on another host by the system's `ssh`, with the user's configuration.
//!
//! A command of orch makes many requests, so its first connection to a host also carries the others: one login, and one password at most.
//! That connection ends with this process. If the user's configuration shares connections itself, it stays in charge.

mod greeting;
mod sharing;

use std::fmt;
use std::io;
use std::process::Stdio;
use std::sync::OnceLock;

use futures_util::future::BoxFuture;
use orch_api::client::{Connection, Connector};
use orch_notice::shell_word;
use tokio::process::{ChildStdin, ChildStdout, Command};

use self::greeting::AfterGreeting;
pub use self::sharing::Seat;
use self::sharing::SharedConnection;
use crate::exit::Failure;

/// The path of a unix socket has at most 107 bytes, and ssh appends 17 while it creates the socket.
const MAX_SOCKET_PATH_BYTES: usize = 88;
/// Unless the user has set them: a lost host is given up within seconds, not after the minutes of TCP. With `BatchMode`, Debian's default
/// is 300.
const KEEP_ALIVES: [&str; 2] = ["serveraliveinterval 0", "serveraliveinterval 300"];

/// A host that is reached by ssh.
#[derive(Debug)]
pub struct Ssh {
    /// `[USER@]HOST`.
    target: String,
    port: Option<u16>,
    /// Shares connections even if the user's configuration does.
    needs_own_login: bool,
    options: OnceLock<Options>,
    shared: SharedConnection,
}

/// What orch adds to the user's configuration.
#[derive(Debug, Default)]
struct Options {
    always: Vec<&'static str>,
    /// The socket of the shared connection.
    socket: Option<String>,
    /// See [`Ssh::destination`].
    destination: Option<String>,
}

impl Ssh {
    /// `ssh://[USER@]HOST[:PORT]`; `None` for any other text.
    pub fn from_url(url: &str) -> Option<Self> {
        let rest = url.strip_prefix("ssh://")?.trim_end_matches('/');
        let (user, place) = rest.rsplit_once('@').map_or((None, rest), |(user, place)| (Some(user), place));
        let (host, port) = match place.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port.parse().ok()?)),
            _ => (place, None),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        // ssh would take a leading dash for an option, and passes names to the shell of a `ProxyCommand`.
        let is_name = |text: &str| {
            !text.is_empty()
                && !text.starts_with('-')
                && text.chars().all(|it| it.is_alphanumeric() || "-_.:@%+\\".contains(it))
        };
        let target = user.map_or(host.to_owned(), |user| format!("{user}@{host}"));
        (is_name(host) && user.is_none_or(is_name)).then(|| Self::new(target, port))
    }

    /// A host as users type it for ssh, or as a URL.
    ///
    /// # Errors
    /// When it is neither.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        let url = if text.contains("://") { text.to_owned() } else { format!("ssh://{text}") };
        Self::from_url(&url)
            .ok_or_else(|| Failure::usage(format!("invalid host: {text}")).hint("use [USER@]HOST[:PORT], as for ssh"))
    }

    fn new(target: String, port: Option<u16>) -> Self {
        Self { target, port, needs_own_login: false, options: OnceLock::new(), shared: SharedConnection::default() }
    }

    /// The same host with a login of its own, which has the groups that its user has now.
    pub fn with_new_login(&self) -> Self {
        Self { needs_own_login: true, ..Self::new(self.target.clone(), self.port) }
    }

    /// Another host with the same user and port.
    pub fn beside(&self, host: &str) -> Self {
        Self::new(self.target.rsplit_once('@').map_or(host.to_owned(), |(user, _)| format!("{user}@{host}")), self.port)
    }

    /// The host without user and port.
    pub fn host(&self) -> &str {
        self.target.rsplit('@').next().unwrap_or_default()
    }

    /// The name or address that ssh connects to, by the user's configuration; `None` for a name that a jump host resolves.
    pub fn destination(&self) -> Option<&str> {
        self.options().destination.as_deref()
    }

    /// `ssh` with these options, for a command on the host. Its words stay words in the shell there.
    fn command(&self, flag: &str, options: &[String], words: &[&str]) -> Command {
        let mut command = Command::new(program());
        command.arg(flag).args(options.iter().flat_map(|option| ["-o", option]));
        command.args(self.port.into_iter().flat_map(|port| ["-p".to_owned(), port.to_string()]));
        command.args(["--", &self.target]).args(words.iter().map(|word| shell_word(word)));
        command
    }

    fn options(&self) -> &Options {
        self.options.get_or_init(|| {
            let mut query = self.command("-G", &[], &[]).into_std();
            let output =
                query.stdin(Stdio::null()).stderr(Stdio::null()).output().map(|it| it.stdout).unwrap_or_default();
            let config = String::from_utf8_lossy(&output);
            let has = |begin: &str| config.lines().any(|line| line.starts_with(begin));
            // A program that prints no configuration is not OpenSSH, and may know none of its options.
            let can_share = has("hostname ") && !is_of_windows(&program());
            let shares = can_share && (self.needs_own_login || !has("controlpath "));
            let socket = shares.then(socket_path).flatten();
            Options { always: further_options(&config), socket, destination: destination(&config, self.host()) }
        })
    }

    /// A command on the host, and what must be kept for as long as it runs. With `has_terminal` it gets this one, for the question of `sudo`.
    pub fn session(&self, words: &[&str], has_terminal: bool) -> (Command, Option<Seat>) {
        let Options { always, socket, .. } = self.options();
        let mut options: Vec<String> = always.iter().map(|it| (*it).to_owned()).collect();
        let mut seat = None;
        if let Some(socket) = socket
            && let Some(taken) = self.shared.take_seat()
        {
            options.extend(taken.options(socket));
            seat = Some(taken);
        }
        // At the end of a session with a terminal, ssh would say that the connection is closed.
        options.extend(has_terminal.then(|| "LogLevel=QUIET".to_owned()));
        (self.command(if has_terminal { "-t" } else { "-T" }, &options, words), seat)
    }

    /// Standard input and output of a command on the host.
    ///
    /// # Errors
    /// When ssh cannot be started.
    pub fn stream(&self, words: &[&str]) -> io::Result<Box<dyn Connection>> {
        let (output, input) = self.pipes(words)?;
        Ok(Box::new(tokio::io::join(output, input)))
    }

    fn pipes(&self, words: &[&str]) -> io::Result<(ChildStdout, ChildStdin)> {
        let (mut command, seat) = self.session(words, false);
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = spawned.map_err(|error| io::Error::new(error.kind(), format!("cannot run ssh: {error}")))?;
        let pipes = child.stdout.take().zip(child.stdin.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        // It exits when its pipes close; this task reaps it.
        tokio::spawn(async move { (child.wait().await, seat) });
        Ok(pipes)
    }
}

impl Connector for Ssh {
    fn connect(&self) -> BoxFuture<'_, io::Result<Box<dyn Connection>>> {
        Box::pin(async {
            let (output, input) = self.pipes(&["orch", "system", "dial-stdio"])?;
            let connection: Box<dyn Connection> = Box::new(tokio::io::join(AfterGreeting::new(output), input));
            Ok(connection)
        })
    }
}

/// Its URL.
impl fmt::Display for Ssh {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (host, user) = (self.host(), &self.target[..self.target.len() - self.host().len()]);
        if host.contains(':') { write!(f, "ssh://{user}[{host}]") } else { write!(f, "ssh://{user}{host}") }?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

fn program() -> String {
    std::env::var("ORCH_SSH").ok().filter(|it| !it.is_empty()).unwrap_or_else(|| "ssh".to_owned())
}

/// Windows' OpenSSH, which users of WSL call for their keys, cannot share a connection.
fn is_of_windows(program: &str) -> bool {
    std::path::Path::new(program).extension().is_some_and(|it| it.eq_ignore_ascii_case("exe"))
}

/// The options that orch adds to a configuration, as `ssh -G` prints it.
fn further_options(config: &str) -> Vec<&'static str> {
    let has = |begin: &str| config.lines().any(|line| line.starts_with(begin));
    let mut options = Vec::new();
    // ssh counts the questions of a jump host against this limit.
    if has("connecttimeout none") && !has("proxyjump ") && !has("proxycommand ") {
        options.push("ConnectTimeout=8");
    }
    if KEEP_ALIVES.into_iter().any(has) {
        options.push("ServerAliveInterval=10");
    }
    // ssh refuses a second command.
    if has("remotecommand ") {
        options.push("RemoteCommand=none");
    }
    options
}

/// See [`Ssh::destination`]. `host`: as typed, for a program that prints no configuration.
fn destination(config: &str, host: &str) -> Option<String> {
    let name = config.lines().find_map(|line| line.strip_prefix("hostname ")).unwrap_or(host);
    let has_proxy = config.lines().any(|line| line.starts_with("proxyjump ") || line.starts_with("proxycommand "));
    if has_proxy && name.parse::<std::net::IpAddr>().is_err() { None } else { Some(name.to_owned()) }
}

/// A new name in a folder that only this user can write to. ssh removes the socket when it exits.
fn socket_path() -> Option<String> {
    let home = || Some(std::path::Path::new(&std::env::var_os("HOME")?).join(".ssh"));
    let is_writable = |folder: &std::path::PathBuf| nix::unistd::access(folder, nix::unistd::AccessFlags::W_OK).is_ok();
    let folder = orch_launch::folders::session_dir().or_else(home).filter(is_writable)?;
    let path = format!("{}/orch-{:016x}", folder.to_str()?, getrandom::u64().ok()?);
    (path.len() <= MAX_SOCKET_PATH_BYTES && shell_word(&path) == path).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_read_as_ssh_reads_them() {
        for (typed, url) in [
            ("prod", "ssh://prod"),
            ("root@192.0.2.1:2222", "ssh://root@192.0.2.1:2222"),
            ("root@2001:db8::1", "ssh://root@[2001:db8::1]"),
            ("ssh://ann@corp@[2001:db8::1]:22/", "ssh://ann@corp@[2001:db8::1]:22"),
        ] {
            assert_eq!(Ssh::parse(typed).unwrap().to_string(), url);
            assert_eq!(Ssh::parse(url).unwrap().to_string(), url);
        }
        for typed in ["", "-oProxyCommand=x", "a b", "a;b", "$(x)@a", "a:b", "root@", "tcp://a", "u@-a"] {
            assert!(Ssh::parse(typed).is_err(), "{typed}");
        }
    }

    #[test]
    fn further_options_fit_the_configuration() {
        for (config, expected) in [
            ("connecttimeout none\nserveraliveinterval 0", &["ConnectTimeout=8", "ServerAliveInterval=10"][..]),
            ("connecttimeout 60\nserveraliveinterval 30", &[]),
            ("connecttimeout none\nproxyjump gate", &[]),
            ("connecttimeout none\nproxycommand nc %h %p", &[]),
            ("remotecommand tmux new -A", &["RemoteCommand=none"]),
            ("", &[]),
        ] {
            assert_eq!(further_options(config), expected, "{config}");
        }
        assert!(is_of_windows("/mnt/c/Windows/System32/OpenSSH/ssh.exe") && !is_of_windows("/usr/bin/ssh"));
    }

    #[test]
    fn destination_is_the_configured_name_unless_a_jump_host_resolves_it() {
        for (config, expected) in [
            ("user ann\nhostname a.example", Some("a.example")),
            ("hostname a.example\nproxyjump gate", None),
            ("hostname 192.0.2.1\nproxyjump gate", Some("192.0.2.1")),
            ("", Some("prod")),
        ] {
            assert_eq!(destination(config, "prod").as_deref(), expected, "{config}");
        }
    }

    #[test]
    fn words_stay_words_in_a_shell() {
        let words = ["a b", "it's", "$HOME;`x`", "", "two\nlines"];
        let script = format!("printf '[%s]' {}", words.map(shell_word).join(" "));
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), words.map(|word| format!("[{word}]")).concat());
    }
}
