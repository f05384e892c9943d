//! Runs a guide: writes the files that its page shows, runs its `console` blocks, and compares their output with the page.
//!
//! CONTRIBUTING.md describes how to write one.

pub mod pattern;

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;

use crate::binary::binary;
use crate::guide_page::{self, Command, Step};
use crate::host::Host;
use crate::output::Output;
use crate::tidy::{File, repository};

/// The command by which a page shows that the one before it fails.
pub(crate) const SHOW_EXIT_CODE: &str = "echo $?";
/// Wide enough that no table is cut.
const TERMINAL_COLUMNS: u16 = 200;

/// Runs the guide at `path` of the repository.
///
/// # Panics
/// At the first difference from the page.
#[track_caller]
pub fn run(host: &Host, path: &str) {
    let text = fs::read_to_string(repository().join(path)).unwrap_or_else(|e| panic!("{path}: {e}"));
    if let Err(difference) = check(host, &File::new(path, &text)) {
        panic!("{difference}");
    }
}

/// Runs a guide.
///
/// # Errors
/// The first difference from the page, with its line, the expected and the actual output.
pub fn check(host: &Host, guide: &File) -> Result<(), String> {
    let steps = guide_page::steps(&guide.path, &guide.text).map_err(|findings| findings.join("\n"))?;
    let mut shell = Shell::new(host);
    for (index, step) in steps.iter().enumerate() {
        match step {
            Step::File { name, text } => host.write(&shell.folder().join(name).to_string_lossy(), text),
            Step::Command(Command { line, text, expected }) => {
                let output = shell.run(text);
                let shows_code = matches!(steps.get(index + 1), Some(Step::Command(c)) if c.text == SHOW_EXIT_CODE);
                let problem = if output.code != 0 && !shows_code {
                    format!("ended with code {}, and no `$ {SHOW_EXIT_CODE}` follows", output.code)
                } else if !pattern::matches(expected, &output.stdout) {
                    "printed something else".to_owned()
                } else {
                    continue;
                };
                let (path, actual) = (&guide.path, &output.stdout);
                return Err(format!("{path}:{line}: `{text}` {problem}\n-- expected:\n{expected}-- actual:\n{actual}"));
            }
        }
    }
    Ok(())
}

/// The reader's shell. Each command has its own process, so the folder, the variables and the last exit code are carried over.
pub(crate) struct Shell<'a> {
    host: &'a Host,
    /// Holds the link `orch` and the shell's state.
    state: tempfile::TempDir,
    code: i32,
}

impl<'a> Shell<'a> {
    pub(crate) fn new(host: &'a Host) -> Self {
        let state = tempfile::tempdir().expect("a temporary folder can be created");
        // The host's user may be an ordinary one.
        fs::set_permissions(state.path(), Permissions::from_mode(0o777)).expect("the folder is this test's");
        symlink(binary(), state.path().join("orch")).expect("a link can be created");
        Self { host, state, code: 0 }
    }

    pub(crate) fn folder(&self) -> PathBuf {
        fs::read_to_string(self.state.path().join("folder")).map_or_else(|_| self.host.folder(), PathBuf::from)
    }

    pub(crate) fn run(&mut self, command: &str) -> Output {
        let (state, code) = (self.state.path().display(), self.code);
        // With job control, a command with `&` outlives its terminal.
        let script = format!(
            r#"stty columns {TERMINAL_COLUMNS} -onlcr
            exec </dev/null
            set -am
            if [ -e {state}/variables ]; then . {state}/variables; else PATH={state}:$PATH; fi
            trap 'export -p >{state}/variables; printf %s "$PWD" >{state}/folder' EXIT
            (exit {code})
            {command}"#
        );
        fs::write(self.state.path().join("command"), script).expect("a file can be written");
        // Tables have other columns on a terminal, which is where a reader sees them. A page can show neither colours nor redrawn lines.
        let on_terminal =
            self.host.bash(&format!("exec script --quiet --return --command 'bash {state}/command' /dev/null"));
        let output = on_terminal.env("NO_COLOR", "1").env("ORCH_PROGRESS", "plain").folder(&self.folder()).run();
        self.code = output.code;
        output
    }
}
