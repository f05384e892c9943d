//! Guides are tests: each of their code blocks runs, or says why it cannot.

use super::File;
use crate::guide_page;

/// Paths of guides begin with one of these. Any other page with a `console` block is a guide too.
const GUIDES: &[&str] = &["README.md", "docs/getting-started.md", "docs/concepts/consequences.md", "docs/guides/"];

fn is_guide(file: &File) -> bool {
    file.path.ends_with(".md")
        && (GUIDES.iter().any(|start| file.path.starts_with(start)) || guide_page::has_commands(&file.text))
}

/// Whether a scenario calls `guide::run` with this path.
fn is_run(files: &[File], path: &str) -> bool {
    let scenarios = files.iter().filter(|file| file.path.starts_with("tests/scenarios/"));
    let mut lines = scenarios.flat_map(|file| file.text.lines());
    lines.any(|line| {
        ["guide::run(", "day::run("].iter().any(|call| line.trim_start().starts_with(call))
            && line.contains(&format!("\"{path}\""))
    })
}

/// Blocks of guides that no test would run, and guides that no test runs.
#[must_use]
pub fn untested(files: &[File]) -> Vec<String> {
    let mut findings = Vec::new();
    for guide in files.iter().filter(|file| is_guide(file)) {
        findings.extend(guide_page::steps(&guide.path, &guide.text).err().unwrap_or_default());
        if !is_run(files, &guide.path) {
            findings.push(format!("{}: no scenario runs this guide with `guide::run`", guide.path));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_that_is_not_run_needs_a_reason() {
        let scenario = File::new("tests/scenarios/host/guides.rs", "guide::run(&host, \"README.md\");");
        let findings = |text: &str| untested(&[File::new("README.md", text), scenario.clone()]);
        for good in ["```console\n$ a\n```", "```yaml\n# a.yaml\n```", "<!-- not run: slow -->\n```sh\na\n```"] {
            assert_eq!(findings(good), Vec::<String>::new());
        }
        for bad in [
            "\n\n```\n$ a\n```",
            "\n\n~~~yaml\na: 1\n~~~",
            "\n\n```sh\n# start\norch up\n```",
            "\n\n```console\nno prompt\n```",
            "\n<!-- not run: -->\n```sh\na\n```",
            "<!-- not run: slow -->\nText.\n```sh\na\n```",
        ] {
            assert!(matches!(&findings(bad)[..], [only] if only.starts_with("README.md:3: ")), "{bad}");
        }
    }

    #[test]
    fn guide_needs_a_scenario() {
        let pages = [
            File::new("docs/guides/a.md", ""),
            File::new("docs/b.md", "```console\n$ a\n```"),
            File::new("docs/reference.md", "````markdown\n```console\n$ a\n```\n````"),
            File::new("tests/scenarios/host/guides.rs", "// guide::run(&host, \"docs/b.md\");"),
        ];
        assert_eq!(untested(&pages).len(), 2);
    }
}
