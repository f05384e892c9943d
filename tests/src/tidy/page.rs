//! Links and paths in pages: they must lead somewhere on every reader's machine.

use std::collections::BTreeSet;

use super::File;
use super::promise::quoted;

/// Top folders of any Linux machine; a page that names another one names the machine of its author. The rest are routes of the API and
/// folders inside the examples' containers.
const KNOWN_ROOTS: &[&str] = &[
    "bin",
    "boot",
    "dev",
    "etc",
    "lib",
    "lib64",
    "media",
    "mnt",
    "opt",
    "proc",
    "run",
    "sbin",
    "srv",
    "sys",
    "tmp",
    "usr",
    "var",
    "v1",
    "data",
    "app",
    "www",
    "state",
    "api",
    ".well-known",
];

fn pages(files: &[File]) -> impl Iterator<Item = &File> {
    files.iter().filter(|f| f.path.ends_with(".md"))
}

/// Absolute paths that no reader's machine has.
#[must_use]
pub fn foreign_paths(files: &[File]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in pages(files) {
        for (n, line) in file.text.lines().enumerate() {
            for (at, _) in line.match_indices('/') {
                let before = line[..at].chars().next_back().unwrap_or(' ');
                let rest: String = line[at + 1..].chars().take_while(|c| !" `'\")>,;|".contains(*c)).collect();
                let Some((top, below)) = rest.split_once('/') else { continue };
                let starts =
                    " `'\"(=:|".contains(before) && top.starts_with(|c: char| c.is_ascii_alphabetic() || c == '.');
                if starts && !below.is_empty() && !KNOWN_ROOTS.contains(&top) {
                    findings.push(format!(
                        "{}:{}: /{rest} is a path of one machine, not of every reader's",
                        file.path,
                        n + 1
                    ));
                }
            }
        }
    }
    findings
}

/// Links to files or headings that do not exist, and paths of the repository in backquotes that do not exist.
#[must_use]
pub fn broken_links(files: &[File]) -> Vec<String> {
    let paths: BTreeSet<&str> =
        files.iter().flat_map(|f| f.path.match_indices('/').map(|(at, _)| &f.path[..at])).collect();
    let is_there = |path: &str| paths.contains(path) || files.iter().any(|f| f.path == path);
    let mut findings = Vec::new();
    for page in pages(files) {
        for (n, line) in page.text.lines().enumerate() {
            let mut missing = |what: &str| findings.push(format!("{}:{}: {what} does not exist", page.path, n + 1));
            let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            for target in targets.filter(|target| !target.contains("://")) {
                let (file, heading) = target.split_once('#').unwrap_or((target, ""));
                let path = if file.is_empty() { page.path.clone() } else { beside(&page.path, file) };
                let has_heading = heading.is_empty()
                    || files.iter().any(|f| f.path == path && headings(&f.text).any(|found| found == heading));
                if !is_there(&path) || !has_heading {
                    missing(target);
                }
            }
            for path in quoted(line).into_iter().filter(|path| path.contains('/') && !path.contains(' ')) {
                let top = path.split('/').next().unwrap_or_default();
                // Packages and caches are no folders of the source tree.
                let is_source = ["cli", "engine", "netd", "scheduler", "tests"].contains(&top);
                if is_source && !is_there(path.trim_end_matches('/')) {
                    missing(path);
                }
            }
        }
    }
    findings
}

/// `link` as seen from the folder of `page`.
fn beside(page: &str, link: &str) -> String {
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in link.trim_end_matches('/').split('/') {
        if part == ".." {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// The headings as links name them: lower case, `-` for a blank, no punctuation.
fn headings(text: &str) -> impl Iterator<Item = String> {
    text.lines().filter(|line| line.starts_with('#')).map(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        title.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c)).collect::<String>().replace(' ', "-")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_one_machine_are_found() {
        let text = "See `/var/lib/orch`, https://orch.example/a/b, a/b/c and GET /v1/stacks.\nBuilt in /builds/me/orch, /home/me/x.\n";
        assert_eq!(foreign_paths(&[File::new("README.md", text)]).len(), 2);
        assert!(foreign_paths(&[File::new("a.rs", "// /builds/me")]).is_empty());
    }

    #[test]
    fn links_lead_to_files_folders_and_headings() {
        let tree = |text: &str| vec![File::new("docs/a.md", text), File::new("cli/src/main.rs", "")];
        let good = "# A word, or two\n[a](#a-word-or-two) [b](a.md#a-word-or-two) [c](../cli/src) [d](https://x.example) `cli/src/main.rs`";
        assert_eq!(broken_links(&tree(good)), Vec::<String>::new());
        assert_eq!(broken_links(&tree("[a](b.md) [b](a.md#c) `cli/src/gone.rs`")).len(), 3);
    }
}
