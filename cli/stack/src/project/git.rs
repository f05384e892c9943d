//! What git knows of a project: its commit, its repository, and its main checkout.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Digits of a commit, as git shows it by default.
const COMMIT_DIGITS: usize = 7;

/// The commit that a folder has checked out, with `+` if tracked files have changes. `None` without git or a checkout.
pub(crate) fn commit(folder: &Path) -> Option<String> {
    folder.ancestors().find(|above| above.join(".git").exists())?;
    // git must not write to the checkout, nor run a program that the checkout names.
    let options = ["--no-optional-locks", "-c", "core.fsmonitor=false", "status", "--porcelain=v2", "--branch"];
    let mut git = Command::new("git");
    git.args(options).args(["--untracked-files=no", "--no-ahead-behind"]).current_dir(folder).stdin(Stdio::null());
    parse(&String::from_utf8_lossy(&git.output().ok()?.stdout))
}

/// What all checkouts of a project's folder have in common: the remote `origin`, and the folder's path in the repository.
pub(crate) fn repository(folder: &Path) -> Option<String> {
    let root = folder.ancestors().find(|above| above.join(".git").exists())?;
    let mut git = Command::new("git");
    git.args(["config", "--get", "remote.origin.url"]).current_dir(folder).stdin(Stdio::null());

    let url = String::from_utf8(git.output().ok()?.stdout).ok()?;
    Some(format!("{}#{}", host_and_path(url.trim())?, folder.strip_prefix(root).ok()?.display()))
}

/// The URL of a remote without what differs between CI and a laptop: the protocol, the port and the login, which may have a token.
fn host_and_path(url: &str) -> Option<String> {
    let (authority, path) = match url.split_once("://") {
        Some((_, rest)) => rest.split_once('/')?,
        None => url.split_once(':').unwrap_or(("", url)),
    };
    let host = authority.rsplit('@').next()?.split(':').next()?;
    let path = path.split(['?', '#']).next()?.trim_matches('/');
    let path = path.strip_suffix(".git").unwrap_or(path);
    if path.is_empty() || path.contains('@') { None } else { Some(format!("{host}/{path}").to_lowercase()) }
}

/// The path that a file of a linked worktree has in the main checkout.
pub(crate) fn in_main_checkout(file: &Path) -> Option<PathBuf> {
    let root = file.ancestors().find(|above| above.join(".git").exists())?;
    // gitrepository-layout(5): `gitdir: MAIN/.git/worktrees/NAME`.
    let link = std::fs::read_to_string(root.join(".git")).ok()?;
    let own = root.join(link.strip_prefix("gitdir: ")?.trim_end()).canonicalize().ok()?;
    let main = own.parent().filter(|parent| parent.ends_with(".git/worktrees"))?.ancestors().nth(2)?;
    Some(main.join(file.strip_prefix(root).ok()?))
}

fn parse(status: &str) -> Option<String> {
    let commit = status.lines().find_map(|line| line.strip_prefix("# branch.oid "))?.get(..COMMIT_DIGITS)?;
    let mark = if status.lines().all(|line| line.starts_with('#')) { "" } else { "+" };
    if commit.bytes().all(|digit| digit.is_ascii_hexdigit()) { Some(format!("{commit}{mark}")) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_url_of_a_repository_gives_one_name_without_its_login() {
        let urls = [
            "git@git.example:acme/shop.git",
            "ssh://git@git.example:2222/acme/shop",
            "https://ci:s3cret@git.example/Acme/shop.git/",
        ];
        for url in urls {
            assert_eq!(host_and_path(url).as_deref(), Some("git.example/acme/shop"), "{url}");
        }
        assert_eq!(host_and_path("/srv/git/shop.git").as_deref(), Some("/srv/git/shop"));
        assert_eq!([host_and_path(""), host_and_path("https://ci:s3/cret@git.example/shop")], [None, None]);
    }

    #[test]
    fn commit_is_short_and_marks_changes() {
        let head = "# branch.oid 4f1c2ab9e0d4\n# branch.head main\n";
        assert_eq!(parse(head).as_deref(), Some("4f1c2ab"));
        assert_eq!(parse(&format!("{head}1 .M N... 100644 stack.yaml\n")).as_deref(), Some("4f1c2ab+"));
        assert_eq!([parse("# branch.oid (initial)\n"), parse("")], [None, None]);
    }
}
