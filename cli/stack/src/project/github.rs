//! What `up` and `ci` tell GitHub Actions: annotations on the stack file, and the summary of the step.

use std::io::Write;
use std::path::{Path, PathBuf};

use orch_api::control::StackView;
use orch_console::printer;
use orch_notice as notice;
use orch_spec::diagnostic::Diagnostic;
use orch_spec::span::{Files, Position};

/// Annotates the mistakes of a stack file.
pub(crate) fn annotate_problems(errors: &[&Diagnostic], files: &Files) {
    for problem in errors {
        let place =
            problem.labels.first().map(|label| (files.get(label.span.file).path.as_str(), files.position(label.span)));
        annotate(place, &problem.code.to_string(), &problem.message);
    }
}

/// Prints an annotation.
pub(crate) fn annotate(place: Option<(&str, Position)>, title: &str, message: &str) {
    let current = std::env::current_dir().unwrap_or_default();
    let workspace =
        std::env::var_os("GITHUB_WORKSPACE").filter(|path| !path.is_empty()).map_or(current.clone(), PathBuf::from);
    let place = place.map(|(path, at)| (relative(&current.join(path), &workspace), at));
    printer::error_bytes(command(place, title, message).as_bytes());
}

fn relative(path: &Path, to: &Path) -> String {
    let [path, to] = [path, to].map(|path| path.canonicalize().unwrap_or(path.to_owned()));
    path.strip_prefix(to).unwrap_or(&path).to_string_lossy().into_owned()
}

fn command(place: Option<(String, Position)>, title: &str, message: &str) -> String {
    let data = |text: &str| printer::inert(&text.replace('%', "%25").replace('\r', "%0D").replace('\n', "%0A"));
    let property = |text: &str| data(text).replace(':', "%3A").replace(',', "%2C");
    let place = place.map(|(path, at)| format!("file={},line={},col={},", property(&path), at.line, at.column));
    format!("::error {}title={}::{}\n", place.unwrap_or_default(), property(title), data(message))
}

/// Appends a table with a row for each service to the summary. `failures` has services with reasons.
pub(crate) fn summarise(stack: &StackView, failures: &[(String, String)]) {
    let Some(path) = std::env::var_os("GITHUB_STEP_SUMMARY").filter(|path| !path.is_empty()) else { return };
    let mut text =
        format!("\n### Stack {}\n\n| service | image | ready | result |\n|---|---|---|---|\n", cell(&stack.name));
    for service in &stack.services {
        let result = match failures.iter().find(|(name, _)| *name == service.name) {
            Some((_, why)) => format!("failed: {}", cell(why)),
            None if service.ready >= service.desired => "ready".to_owned(),
            None => stack
                .tasks
                .iter()
                .find(|task| task.service == service.name)
                .map(|task| orch_console::cells::state_name(task.status.state))
                .unwrap_or_default(),
        };
        text += &format!(
            "| {} | {} | {}/{} | {result} |\n",
            cell(&service.name),
            cell(&service.image),
            service.ready,
            service.desired
        );
    }
    let file = std::fs::OpenOptions::new().append(true).create(true).open(&path);
    if let Err(error) = file.and_then(|mut file| file.write_all(text.as_bytes())) {
        printer::say(notice::summary_not_written(&path.display(), &error));
    }
}

/// Text as it stays text in a table of Markdown.
fn cell(text: &str) -> String {
    let escape = |letter: char| {
        if "\\`*[]<>|&~!#$@".contains(letter) { format!("&#{};", u32::from(letter)) } else { letter.to_string() }
    };
    printer::inert(text).chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_end_a_command_or_a_cell() {
        let place = Some(("a,b:c.yaml".to_owned(), Position { line: 3, column: 5 }));
        assert_eq!(
            command(place, "x::y", "100%\n::warning::z"),
            "::error file=a%2Cb%3Ac.yaml,line=3,col=5,title=x%3A%3Ay::100%25%0A::warning::z\n"
        );
        assert_eq!(cell("a|<b>"), "a&#124;&#60;b&#62;");
    }
}
