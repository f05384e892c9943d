//! Listings in Docker's form: tables, JSON and templates.

use std::collections::BTreeMap;

use anyhow::Result;
use jiff::Timestamp;
use orch_console::args::DockerList;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_notice as notice;
use orch_template::{Form, Template};
use serde_json::{Map, Value};

use super::USAGE;

/// Width of a column with the space after it.
const MIN_COLUMN_WIDTH: usize = 10;
const COLUMN_SPACE: usize = 3;
/// Length of a shortened id.
const SHORT_ID: usize = 12;

/// One line of a listing.
#[derive(Debug, Default)]
pub(super) struct Row {
    pub(super) fields: Value,
    pub(super) labels: BTreeMap<String, String>,
}

/// A listing.
#[derive(Debug)]
pub(super) struct Listing {
    /// Field → heading.
    pub(super) headings: &'static [(&'static str, &'static str)],
    /// The template of the table.
    pub(super) table: &'static str,
    /// What `--quiet` prints.
    pub(super) quiet: &'static str,
    /// `--quiet` counts more than `--format`.
    pub(super) quiet_wins: bool,
    pub(super) rows: Vec<Row>,
}

impl Listing {
    /// Prints it as the options say.
    pub(super) fn print(&self, options: &DockerList) -> Result<Exit> {
        let format = options.format.as_deref().unwrap_or("table");
        let (format, has_headings) = match format {
            "table" if options.quiet => (self.quiet, false),
            _ if options.quiet && self.quiet_wins => {
                printer::say(notice::format_with_quiet());
                (self.quiet, false)
            }
            "table" => (self.table, true),
            "json" | "{{json .}}" => {
                self.rows.iter().for_each(|row| printer::data_line(&row.fields.to_string()));
                return Ok(Exit::Done);
            }
            _ => format.strip_prefix("table ").map_or((format, false), |columns| (columns, true)),
        };
        let template = template(format)?;
        let fill = |fields: &Value, labels: &BTreeMap<String, String>| {
            template.fill(fields, labels, Form::Go).map_err(|error| {
                Failure::new(Exit::Failed, format!("failed to execute template: template: :1: {error}"))
            })
        };
        let mut lines = Vec::new();
        if has_headings {
            let headings: Map<String, Value> =
                self.headings.iter().map(|(field, heading)| ((*field).to_owned(), (*heading).into())).collect();
            lines.push(fill(&Value::Object(headings), &BTreeMap::new())?);
        }
        for row in &self.rows {
            lines.push(fill(&row.fields, &row.labels)?);
        }
        if has_headings {
            printer::out(&aligned(&lines, MIN_COLUMN_WIDTH));
        } else {
            lines.iter().for_each(|line| printer::data_line(line));
        }
        Ok(Exit::Done)
    }
}

/// Parses a template, with Docker's exit code if it is none.
pub(super) fn template(text: &str) -> Result<Template, Failure> {
    Template::parse(text).map_err(|error| Failure::new(USAGE, format!("template parsing error: template: :1: {error}")))
}

/// Lines of cells that tabs separate.
pub(super) fn aligned(lines: &[String], min_width: usize) -> String {
    let rows: Vec<Vec<String>> = lines.iter().map(|line| line.split('\t').map(printer::inert).collect()).collect();
    let mut widths: Vec<usize> = Vec::new();
    for row in &rows {
        for (place, cell) in row[..row.len() - 1].iter().enumerate() {
            let width = (cell.chars().count() + COLUMN_SPACE).max(min_width);
            match widths.get_mut(place) {
                Some(known) => *known = width.max(*known),
                None => widths.push(width),
            }
        }
    }
    let mut text = String::new();
    for row in &rows {
        for (place, cell) in row.iter().enumerate() {
            let width = if place + 1 < row.len() { widths[place] } else { 0 };
            text.push_str(&format!("{cell:<width$}"));
        }
        text.push('\n');
    }
    text
}

/// An id as listings show it.
pub(super) fn id(id: &str, is_whole: bool) -> String {
    if is_whole { id.to_owned() } else { id.trim_start_matches("sha256:").chars().take(SHORT_ID).collect() }
}

/// The beginning of a text that is too long.
pub(super) fn shortened(text: &str, length: usize) -> String {
    if text.chars().count() <= length {
        return text.to_owned();
    }
    text.chars().take(length.saturating_sub(1)).chain(['…']).collect()
}

/// Bytes with this many digits: `1.98MB`.
pub(super) fn size(bytes: u64, digits: usize) -> String {
    #[expect(clippy::cast_precision_loss, reason = "a few digits are shown")]
    let mut value = bytes as f64;
    let mut units = ["B", "kB", "MB", "GB", "TB", "PB"].into_iter();
    let mut unit = units.next().unwrap_or_default();
    while value >= 1000.0 {
        let Some(next) = units.next() else { break };
        (value, unit) = (value / 1000.0, next);
    }
    let whole = format!("{value:.0}").len();
    let text = format!("{value:.*}", digits.saturating_sub(whole));
    let text = if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    format!("{text}{unit}")
}

/// A time in seconds since the epoch as Go prints it.
pub(crate) fn time(seconds: i64) -> String {
    let time = Timestamp::from_second(seconds).unwrap_or_default();
    time.strftime("%Y-%m-%d %H:%M:%S +0000 UTC").to_string()
}

/// How long ago that was, in words.
pub(super) fn ago(seconds: i64) -> String {
    format!("{} ago", orch_docker_socket::duration(Timestamp::now().as_second() - seconds))
}

/// Labels of a JSON object.
pub(super) fn labels(value: &Value) -> BTreeMap<String, String> {
    let labels = value.as_object().into_iter().flatten();
    labels.map(|(key, value)| (key.clone(), value.as_str().unwrap_or_default().to_owned())).collect()
}

/// Labels in one field.
pub(super) fn joined(labels: &BTreeMap<String, String>) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_and_sizes_are_those_of_docker() {
        let lines = ["NAMES\tSTATUS", "apic\tUp 4 seconds (healthy)"].map(str::to_owned);
        assert_eq!(aligned(&lines, MIN_COLUMN_WIDTH), "NAMES     STATUS\napic      Up 4 seconds (healthy)\n");
        assert_eq!([0, 281, 1_984_000, 44_600_000_000].map(|bytes| size(bytes, 3)), ["0B", "281B", "1.98MB", "44.6GB"]);
        assert_eq!(size(1_984_000, 4), "1.984MB");
        assert_eq!(time(1_797_962_297), "2026-12-22 17:58:17 +0000 UTC");
        assert_eq!(shortened("docker-entrypoint.sh postgres", 20), "docker-entrypoint.s…");
    }
}
