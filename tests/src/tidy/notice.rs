//! Every warning and note comes from the table in `orch-notice`.

use super::File;

/// The files that put `warning: ` or `note: ` before a notice, or read that.
const PRINTERS: [&str; 3] =
    ["engine/notice/src/notice.rs", "cli/console/src/printer.rs", "engine/src/runtime/user_switch.rs"];
/// The files that pass on a sentence which another process has made.
const RELAYS: [&str; 4] = [
    "cli/console/src/connect.rs",
    "cli/docker-command/src/docker/act.rs",
    "cli/stack/src/lifecycle/up/rollback.rs",
    "scheduler/manager/src/leader/notifier/body.rs",
];

/// The places in the product that word a warning or note themselves.
#[must_use]
pub fn outside_of_table(files: &[File]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.is_rust() && !file.path.contains("tests")) {
        let path = file.path.as_str();
        let may_relay = RELAYS.contains(&path) || path.contains("legacy");

        let product = file.text.lines().take_while(|line| !line.starts_with("mod tests"));
        for (index, line) in product.enumerate() {
            let has_level = ["\"warning: ", "\"note: "].iter().any(|start| line.contains(start));
            if has_level && !PRINTERS.contains(&path) || line.contains("Notice::relayed") && !may_relay {
                findings.push(format!("{path}:{}: give this message a row in engine/notice/src/table/", index + 1));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_printers_and_relays_go_around_the_table() {
        let count = |path: &str, text: &str| outside_of_table(&[File::new(path, text)]).len();
        assert_eq!(count("cli/a.rs", "message(\"warning: no\");\nsay(Notice::relayed(text));\n"), 2);
        assert_eq!(count("cli/a/legacy.rs", "say(Notice::relayed(text));\n"), 0);
        assert_eq!(count("cli/a.rs", "mod tests {\n\"note: yes\"\n"), 0);
    }
}
