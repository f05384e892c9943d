//! The user at the other end of a connection to the unix socket, for the events of the changes that they ask for.

use orch_agent::LocalProcess;
use orch_scheduler::peer::guard::LocalUser;
use tokio::net::UnixStream;

/// The process at the other end, whose open files a request may name.
pub(super) fn process(stream: &UnixStream) -> Option<LocalProcess> {
    stream.peer_cred().ok()?.pid().map(LocalProcess)
}

/// `alice@host1`, or `root(alice)@host1` for a user who has become root since the login. Without an account: the number of the user.
pub(super) fn of(stream: &UnixStream) -> Option<LocalUser> {
    let caller = stream.peer_cred().ok()?;
    let accounts = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let login = caller.pid().and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/loginuid")).ok());
    let login = login.and_then(|text| text.trim().parse().ok());
    let host = nix::sys::utsname::uname().map(|names| names.nodename().to_string_lossy().into_owned());
    Some(LocalUser(format!("{}@{}", name(&accounts, caller.uid(), login), host.unwrap_or_default())))
}

/// `login`: the user of the login, which proc(5) keeps through `sudo` and `su`.
fn name(accounts: &str, user: u32, login: Option<u32>) -> String {
    let account = |id: u32| {
        // passwd(5): the name is the first field, the number the third.
        let has = |line: &&str| line.split(':').nth(2).is_some_and(|field| field.parse() == Ok(id));
        accounts.lines().find(has).and_then(|line| line.split(':').next()).map_or_else(|| id.to_string(), str::to_owned)
    };
    // Services and hosts without PAM have no login.
    match login.filter(|login| *login != u32::MAX && *login != user) {
        Some(login) => format!("{}({})", account(user), account(login)),
        None => account(user),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_has_their_account_and_that_of_their_login() {
        let accounts = "root:x:0:0:root:/root:/bin/bash\nalice:x:1000:1000::/home/alice:/bin/sh\n";
        assert_eq!(name(accounts, 1000, Some(1000)), "alice");
        assert_eq!(name(accounts, 0, Some(1000)), "root(alice)");
        assert_eq!(name(accounts, 0, Some(u32::MAX)), "root");
        assert_eq!(name(accounts, 0, None), "root");
        assert_eq!(name(accounts, 1001, None), "1001");
    }
}
