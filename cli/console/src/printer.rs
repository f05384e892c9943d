//! Output: data on stdout, messages on stderr, tables, and errors.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use orch_notice::{Level, Notice};
use orch_template::{self as template, Form, Template};
use serde::Serialize;

use crate::dialect::Dialect;
use crate::exit::{Exit, Failure};
use crate::next_step;
use orch_api::client::ClientError;
use orch_api::error::{ErrorCode, chain};

/// Writes to stdout. If the reader has closed the pipe (`| head`), the process exits silently.
pub fn out(text: &str) {
    write_or_exit(&mut std::io::stdout().lock(), text.as_bytes());
}

/// One line for people to stdout, made [`inert`].
pub fn line(text: &str) {
    data_line(&inert_lines(text));
}

/// One line to stdout as it is: JSON, the result of a template, or what a process has written.
pub fn data_line(text: &str) {
    let mut stdout = std::io::stdout().lock();
    write_or_exit(&mut stdout, text.as_bytes());
    write_or_exit(&mut stdout, b"\n");
}

/// Bytes to stdout.
pub fn bytes(content: &[u8]) {
    write_or_exit(&mut std::io::stdout().lock(), content);
}

/// Bytes to stderr.
pub fn error_bytes(content: &[u8]) {
    let mut stderr = std::io::stderr().lock();
    let _ = stderr.write_all(content);
    let _ = stderr.flush();
}

/// Whether messages go to stdout, as `COMPOSE_STATUS_STDOUT` requests. A static, like the streams that it chooses between: any
/// function may print a message.
static MESSAGES_TO_STDOUT: AtomicBool = AtomicBool::new(false);

/// Sends all further messages to stdout.
pub(crate) fn print_messages_to_stdout() {
    MESSAGES_TO_STDOUT.store(true, Ordering::Relaxed);
}

/// Prints a message to stderr, made [`inert`].
pub fn message(text: &str) {
    formatted_message(&inert_lines(text));
}

/// Whether each line of messages is JSON, as `--progress json` requests. A static for the same reason.
static MESSAGES_AS_JSON: AtomicBool = AtomicBool::new(false);

/// Turns all further messages into objects with Compose's fields.
pub(crate) fn print_messages_as_json() {
    MESSAGES_AS_JSON.store(true, Ordering::Relaxed);
}

/// Prints an event of `--progress json` to stderr.
pub fn event(event: &serde_json::Value) {
    write_message(&event.to_string());
}

/// Prints a message to stderr as it is: one with colours, whose foreign parts are inert already.
pub fn formatted_message(text: &str) {
    if MESSAGES_AS_JSON.load(Ordering::Relaxed) {
        return event(&message_event(text));
    }
    write_message(text);
}

fn message_event(text: &str) -> serde_json::Value {
    let text = text.trim();
    if text.starts_with("error") {
        return serde_json::json!({"error": true, "message": text.strip_prefix("error: ").unwrap_or(text)});
    }
    let level = if text.starts_with("warning") { "warning" } else { "info" };
    serde_json::json!({"level": level, "msg": text.strip_prefix("warning: ").unwrap_or(text)})
}

fn write_message(text: &str) {
    // GitHub's runner takes such a line for a command, and a container may have written it.
    let is_command = |line: &str| line.trim_start().starts_with("::");
    if text.contains("::") && is_on_github() && text.lines().any(is_command) {
        let lines: Vec<String> =
            text.lines().map(|line| format!("{}{line}", if is_command(line) { "| " } else { "" })).collect();
        return write_message(&lines.join("\n"));
    }
    if MESSAGES_TO_STDOUT.load(Ordering::Relaxed) {
        return data_line(text);
    }
    let mut stderr = std::io::stderr().lock();
    // If stderr is closed, the message is lost.
    let _ = writeln!(stderr, "{text}");
}

#[expect(clippy::exit, reason = "a closed stdout ends the process, as SIGPIPE would")]
fn write_or_exit(to: &mut impl Write, content: &[u8]) {
    let Err(e) = to.write_all(content).and_then(|()| to.flush()) else { return };
    if e.kind() == std::io::ErrorKind::BrokenPipe {
        std::process::exit(i32::from(Exit::Code(141).code()));
    }
    message(&format!("error: write to standard output: {e}"));
    std::process::exit(i32::from(Exit::Failed.code()));
}

/// Prints an object as one line of JSON.
///
/// # Errors
/// When it cannot be serialised.
pub fn json(value: &impl Serialize) -> Result<()> {
    data_line(&serde_json::to_string(value)?);
    Ok(())
}

/// Prints an object as indented JSON.
///
/// # Errors
/// When it cannot be serialised.
pub fn json_pretty(value: &impl Serialize) -> Result<()> {
    data_line(&serde_json::to_string_pretty(value)?);
    Ok(())
}

/// Output format of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Format {
    /// Columns.
    Table,
    /// One object per line.
    Json,
    /// A template with `{{.Field}}`.
    Template(String),
    /// A template with tab-separated columns and a heading: `table {{.Name}}\t{{.Status}}`.
    Columns(String),
}

impl Format {
    /// Parses `--format`.
    ///
    /// # Errors
    /// For an unknown format.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        match text {
            "table" | "text" => Ok(Self::Table),
            "json" | "{{json .}}" => Ok(Self::Json),
            _ if text.contains("{{") => Ok(match text.strip_prefix("table ") {
                Some(columns) => Self::Columns(columns.replace("\\t", "\t")),
                None => Self::Template(text.to_owned()),
            }),
            _ => {
                Err(Failure::usage(format!("--format {text}: use `table`, `json` or a template like '{{{{.Name}}}}'")))
            }
        }
    }
}

/// Parses the template of `--format`.
fn template(text: &str) -> Result<Template, Failure> {
    Template::parse(text).map_err(|error| Failure::usage(format!("--format: {error}")))
}

/// Fills a template from a row.
fn fill(template: &Template, row: &impl Serialize, form: Form) -> Result<String> {
    fill_from_json(template, &serde_json::to_vec(row)?, form)
}

fn fill_from_json(template: &Template, row: &[u8], form: Form) -> Result<String> {
    let row: serde_json::Value = serde_json::from_slice(row)?;
    template.fill(&row, &BTreeMap::new(), form).map_err(|error| match error {
        template::Error::Field(name) => {
            let known: Vec<&str> = row.as_object().into_iter().flat_map(|row| row.keys().map(String::as_str)).collect();
            let hint = format!("available fields: {}", known.join(", "));
            Failure::usage(format!("--format: unknown field `{name}`")).hint(hint).into()
        }
        template::Error::Other(text) => Failure::usage(format!("--format: {text}")).into(),
    })
}

/// Prints details of objects: a JSON array, or a line for each by a template.
///
/// # Errors
/// When the template is invalid, or an object lacks one of its fields.
pub fn details(format: Option<&str>, objects: &[impl Serialize]) -> Result<()> {
    match format {
        None => json_pretty(&objects),
        Some("json") => json(&objects),
        Some(text) => {
            let template = template(text)?;
            objects.iter().try_for_each(|object| {
                data_line(&fill(&template, object, Form::Go)?);
                Ok(())
            })
        }
    }
}

/// Heading of a column: `{{.CreatedAt}}` becomes `CREATED AT`.
fn title(column: &str) -> String {
    let mut text = String::new();
    let names = column.split("{{").skip(1).filter_map(|rest| rest.split_once("}}"));
    for (name, _) in names {
        let mut before = 'A';
        text.push_str(if text.is_empty() { "" } else { " " });
        for letter in name.trim().trim_start_matches("json ").trim_start_matches('.').chars() {
            if letter.is_uppercase() && before.is_lowercase() || letter == '_' {
                text.push(' ');
            }
            text.extend(letter.to_uppercase().filter(|letter| *letter != '_'));
            before = letter;
        }
    }
    text
}

/// Prints a listing in the given format.
///
/// # Errors
/// When a row cannot be serialised.
pub fn listing<T: Serialize>(
    format: &Format,
    quiet: bool,
    rows: &[T],
    titles: &[&str],
    cells: impl Fn(&T) -> Vec<String>,
    name: impl Fn(&T) -> String,
) -> Result<()> {
    if quiet {
        rows.iter().for_each(|row| line(&name(row)));
        return Ok(());
    }
    match format {
        Format::Json => rows.iter().try_for_each(json),
        Format::Template(text) => {
            let template = template(text)?;
            rows.iter().try_for_each(|row| {
                data_line(&fill(&template, row, Form::Json)?);
                Ok(())
            })
        }
        Format::Columns(text) => {
            let titles: Vec<String> = text.split('\t').map(title).collect();
            let template = template(text)?;
            let fill = |row| Ok(fill(&template, row, Form::Json)?.split('\t').map(str::to_owned).collect());
            let filled = rows.iter().map(fill).collect::<Result<Vec<Vec<String>>>>()?;
            out(&table(&titles.iter().map(String::as_str).collect::<Vec<_>>(), &filled));
            Ok(())
        }
        Format::Table => {
            let mut rows: Vec<Vec<String>> = rows.iter().map(cells).collect();
            if let Some((_, columns)) = crate::terminal::size(std::os::fd::AsFd::as_fd(&std::io::stdout())) {
                crate::table_width::fit(titles, &mut rows, columns.into());
            }
            out(&table(titles, &rows));
            Ok(())
        }
    }
}

/// Whether notes are left out, as `-q` requests. A static for the same reason as the other settings of messages.
static IS_QUIET: AtomicBool = AtomicBool::new(false);

/// Leaves all further notes out.
pub(crate) fn silence_notes() {
    IS_QUIET.store(true, Ordering::Relaxed);
}

/// Prints a warning or a note.
pub fn say(notice: Notice) {
    print_notice(notice.kind().level, &notice);
}

/// Prints the warnings of an answer.
pub fn warnings<'n>(warnings: impl IntoIterator<Item = &'n Notice>) {
    for warning in warnings {
        print_notice(warning.kind().level, warning);
    }
}

/// Prints the notes of an answer. The API has no levels: it tells notes from warnings by their field.
pub fn notes(notes: &[Notice]) {
    for note in notes {
        print_notice(Level::Note, note);
    }
}

fn print_notice(level: Level, notice: &Notice) {
    if level != Level::Note || !IS_QUIET.load(Ordering::Relaxed) {
        message(&next_step::in_sentence(&notice.line_as(level)));
    }
}

/// Whether this process runs in a job of GitHub Actions.
pub(crate) fn is_on_github() -> bool {
    std::env::var_os("GITHUB_ACTIONS").is_some_and(|value| value == "true")
}

/// The end of a removal that was not confirmed: a failure, except under the names of Docker and Compose.
///
/// # Errors
/// Under orch's own name.
pub fn declined(dialect: Dialect, hint: &str) -> Result<Exit> {
    if dialect != Dialect::Orch {
        message(&format!("nothing removed: {hint}"));
        return Ok(Exit::Done);
    }
    Err(Failure::new(Exit::Failed, "nothing removed").hint(hint).into())
}

/// As [`listing`], but prints one JSON array when orch is called as `docker-compose`, as Compose does.
///
/// # Errors
/// As [`listing`].
pub fn array_for_compose<T: Serialize>(
    dialect: Dialect,
    format: &Format,
    quiet: bool,
    rows: &[T],
    titles: &[&str],
    cells: impl Fn(&T) -> Vec<String>,
    name: impl Fn(&T) -> String,
) -> Result<()> {
    if dialect.is_compose() && *format == Format::Json && !quiet {
        return json(&rows);
    }
    listing(format, quiet, rows, titles, cells, name)
}

/// Text of an image, a process or a log, with placeholders for the characters that would steer a terminal or a CI system, or begin a new line.
pub fn inert(text: &str) -> String {
    let replace = |letter: char| match letter {
        '\t' | '\n' => ' ',
        // The others reverse the direction of the text after them.
        '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => char::REPLACEMENT_CHARACTER,
        _ if letter.is_control() => char::REPLACEMENT_CHARACTER,
        _ => letter,
    };
    // GitHub and Azure find these anywhere in a line.
    text.chars().map(replace).collect::<String>().replace("##[", "#\u{fffd}[").replace("##vso[", "#\u{fffd}vso[")
}

/// Aligned columns, three spaces apart. Cells are made [`inert`].
pub fn table(titles: &[&str], rows: &[Vec<String>]) -> String {
    let mut widths: Vec<usize> = titles.iter().map(|t| t.chars().count()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let mut text = String::new();
    let mut push = |cells: &[&str]| {
        let mut line = String::new();
        for (index, cell) in cells.iter().enumerate() {
            line.push_str(&inert(cell));
            if index + 1 < cells.len() {
                let pad = widths.get(index).copied().unwrap_or(0).saturating_sub(cell.chars().count()) + 3;
                line.extend(std::iter::repeat_n(' ', pad));
            }
        }
        text.push_str(line.trim_end());
        text.push('\n');
    };
    push(titles);
    for row in rows {
        push(&row.iter().map(String::as_str).collect::<Vec<_>>());
    }
    text
}

/// A whole line, made [`inert`]. One that a CI system would take for its command gets a prefix.
pub fn inert_line(line: &str) -> String {
    format!("{}{}", if is_ci_command(line) { "| " } else { "" }, inert(line))
}

fn is_ci_command(line: &str) -> bool {
    ["::", "##"].iter().any(|start| line.trim_start().starts_with(start))
}

/// The rest of a line and further lines, made [`inert`].
fn inert_lines(text: &str) -> String {
    let line = |(number, line): (usize, &str)| {
        let line = line.strip_suffix('\r').unwrap_or(line);
        let prefix = if number > 0 && is_ci_command(line) { "| " } else { "" };
        format!("{prefix}{}", line.split('\t').map(inert).collect::<Vec<_>>().join("\t"))
    };
    text.split('\n').enumerate().map(line).collect::<Vec<_>>().join("\n")
}

/// Prints an error to stderr and returns the exit code.
pub fn failure(error: &anyhow::Error, color: bool, dialect: Dialect) -> Exit {
    let paint = |code: &str, text: &str| if color { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() };
    let head = paint("1;31", "error");
    let mut exit = Exit::Failed;
    let (mut details, mut hint) = (Vec::new(), String::new());
    let text = if let Some(failure) = error.downcast_ref::<Failure>() {
        exit = failure.exit;
        details.clone_from(&failure.details);
        hint.clone_from(&failure.hint);
        failure.message.clone()
    } else if let Some(ClientError::Refused(refused)) = error.downcast_ref::<ClientError>() {
        if let Some(code) = refused.exit_code {
            exit = Exit::Code(code);
        } else if refused.code == ErrorCode::Timeout {
            exit = Exit::Deadline;
        } else if refused.reason == Some(orch_api::error::Reason::InvalidFile) {
            exit = Exit::Usage;
        }
        details = refused.details.to_vec();
        hint.clone_from(&refused.hint);
        refused.message.clone()
    } else {
        chain(error.as_ref())
    };
    let text = dialect.error(text);
    if !text.is_empty() {
        formatted_message(&format!("{head}: {}", inert_lines(text.trim_end())));
    }
    details.iter().for_each(|detail| message(&format!("  {detail}")));
    if !hint.is_empty() {
        formatted_message(&format!("\n{}: {}", paint("36", "hint"), inert_lines(&next_step::in_sentence(&hint))));
    }
    exit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_become_events_by_their_first_word() {
        let events = ["error: no db", "warning: old", "nothing to do"].map(|text| message_event(text).to_string());
        assert_eq!(
            events,
            [
                r#"{"error":true,"message":"no db"}"#,
                r#"{"level":"warning","msg":"old"}"#,
                r#"{"level":"info","msg":"nothing to do"}"#
            ]
        );
    }

    #[test]
    fn table_template_gets_headings() {
        let titles: Vec<String> = "{{.Name}}\t{{.CreatedAt}}\t{{.ID}}\t{{.exit_code}}".split('\t').map(title).collect();
        assert_eq!(titles, ["NAME", "CREATED AT", "ID", "EXIT CODE"]);
        assert_eq!(Format::parse("table {{.Name}}").unwrap(), Format::Columns("{{.Name}}".to_owned()));
    }

    #[test]
    fn template_with_unknown_field_is_rejected() {
        let row = serde_json::json!({"name": "web-1", "exit_code": 3, "labels": {}});
        assert!(fill(&template("{{.ExitCode}} {{json .}} {{.labels.none}}").unwrap(), &row, Form::Json).is_ok());
        let refused = fill(&template("{{.Name}} {{.Nope}}").unwrap(), &row, Form::Json).unwrap_err();
        assert_eq!(refused.to_string(), "--format: unknown field `Nope`");
    }

    #[test]
    fn foreign_text_steers_neither_a_terminal_nor_a_ci_system() {
        let cells = vec!["\x1b]0;title\x07\u{9b}2J".to_owned(), "a\nb\r".to_owned()];
        assert_eq!(
            table(&["A", "B"], &[cells]),
            "A               B\n\u{fffd}]0;title\u{fffd}\u{fffd}2J   a b\u{fffd}\n"
        );
        assert_eq!(inert_lines("failed:\n ::add-mask::x\nplain"), "failed:\n|  ::add-mask::x\nplain");
        assert_eq!(inert("db | ##[error]x ##vso[task.complete]"), "db | #\u{fffd}[error]x #\u{fffd}vso[task.complete]");
    }

    #[test]
    fn table_is_aligned_without_trailing_spaces() {
        let text =
            table(&["NAME", "STATE"], &[vec!["a-long-name".into(), "up".into()], vec!["b".into(), String::new()]]);
        assert_eq!(text, "NAME          STATE\na-long-name   up\nb\n");
    }
}
