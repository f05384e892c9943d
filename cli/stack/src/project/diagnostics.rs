//! Prints problems of a stack file as compilers do: the line, the position, the reason and a hint.

pub(crate) mod dockerfile;

use std::ops::Range;

use annotate_snippets::{AnnotationKind, Group, Level, Renderer, Snippet};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_spec::code;
use orch_spec::diagnostic::{Diagnostic, Severity};
use orch_spec::span::{FileId, Files};

/// Problems shown at once; more are only counted.
const PROBLEMS_SHOWN_MAX: usize = 20;

/// Prints problems to stderr, errors first.
pub(crate) fn print(problems: &[&Diagnostic], files: &Files, settings: &Settings) {
    let renderer = if settings.color_stderr { Renderer::styled() } else { Renderer::plain() };
    let summary = unset_variables(problems);
    let (errors, mut warnings): (Vec<&Diagnostic>, Vec<&Diagnostic>) =
        problems.iter().copied().partition(|problem| problem.is_error());
    if let Some(summary) = &summary {
        warnings.retain(|warning| !names_unset_variable(warning));
        warnings.insert(0, summary);
    }
    let folded = one_for_each_key(&warnings, files);
    let warnings: Vec<&Diagnostic> = folded.iter().collect();
    for problem in errors.iter().chain(&warnings).take(PROBLEMS_SHOWN_MAX) {
        if let Some(line) = obsolete_key(problem, files) {
            printer::message(&line);
            continue;
        }
        printer::formatted_message(&render(problem, files, &renderer));
        printer::message("");
    }
    if settings.reports_to_github {
        super::github::annotate_problems(&errors, files);
    }
    let left = (errors.len() + warnings.len()).saturating_sub(PROBLEMS_SHOWN_MAX);
    if left > 0 {
        printer::message(&format!("and {left} more"));
    }
    if !errors.is_empty() {
        let count = |n: usize, noun: &str| format!("{n} {noun}{}", if n == 1 { "" } else { "s" });
        let mut touched: Vec<FileId> =
            errors.iter().filter_map(|problem| problem.labels.first()).map(|label| label.span.file).collect();
        touched.sort();
        touched.dedup();
        printer::message(&format!("{} in {}", count(errors.len(), "error"), count(touched.len().max(1), "file")));
    }
}

/// The warnings, with only the first of those that say of the same text that it has no effect, for the same reason.
fn one_for_each_key(warnings: &[&Diagnostic], files: &Files) -> Vec<Diagnostic> {
    let without_service = |warning: &Diagnostic| {
        let label = warning.labels.first().filter(|_| warning.code == code::NOT_CARRIED_OUT)?;
        Some((files.text(label.span), label.text.clone()))
    };

    let mut firsts: Vec<(Diagnostic, usize)> = Vec::new();
    for warning in warnings {
        let key = without_service(warning);
        match firsts.iter_mut().find(|(first, _)| key.is_some() && without_service(first) == key) {
            Some((_, others)) => *others += 1,
            None => firsts.push(((*warning).clone(), 0)),
        }
    }

    for (first, others) in firsts.iter_mut().filter(|(_, others)| *others > 0) {
        first.notes.push(if *others == 1 {
            "the same holds in one more place".to_owned()
        } else {
            format!("the same holds in {others} more places")
        });
    }
    firsts.into_iter().map(|(first, _)| first).collect()
}

/// The one line for an obsolete key. Many files have one, and it does no harm.
fn obsolete_key(problem: &Diagnostic, files: &Files) -> Option<String> {
    if problem.code != code::OBSOLETE || problem.is_error() {
        return None;
    }
    let label = problem.labels.first()?;
    let place = format!("{}:{}", files.get(label.span.file).path, files.position(label.span).line);
    let texts = [&problem.message, &label.text].into_iter().chain(&problem.hint).filter(|text| !text.is_empty());
    let text = Vec::from_iter(texts.map(String::as_str)).join("; ");
    Some(format!("warning[{}]: {place}: {text}", problem.code))
}

/// The warning about an environment file names no variable.
fn names_unset_variable(problem: &Diagnostic) -> bool {
    problem.code == code::UNSET_VARIABLE && !problem.subject.is_empty()
}

/// One warning in place of those of several unset variables.
fn unset_variables(problems: &[&Diagnostic]) -> Option<Diagnostic> {
    let unset = problems.iter().filter(|problem| names_unset_variable(problem));
    let names: Vec<&str> = unset.map(|problem| problem.subject.as_str()).collect();
    if names.len() < 2 {
        return None;
    }
    let text = format!("{} variables are not set, so the empty text is used: {}", names.len(), names.join(", "));
    let hint = "set them in `.env`, give defaults with `${NAME:-…}`, or write `$$` for a plain `$`";
    Some(Diagnostic::warning(code::UNSET_VARIABLE, text).hint(hint))
}

fn render(problem: &Diagnostic, files: &Files, renderer: &Renderer) -> String {
    let level = match problem.severity {
        Severity::Error => Level::ERROR,
        Severity::Warning => Level::WARNING,
    };
    let code = problem.code.to_string();
    let mut group = Group::with_title(level.primary_title(problem.message.as_str()).id(code.as_str()));
    let mut shown: Vec<FileId> = Vec::new();
    let mut first = true;
    for label in &problem.labels {
        if shown.contains(&label.span.file) {
            continue;
        }
        shown.push(label.span.file);
        let file = files.get(label.span.file);
        let mut snippet = Snippet::source(&*file.text).path(file.path.as_str());
        for other in problem.labels.iter().filter(|other| other.span.file == label.span.file) {
            let kind = if first { AnnotationKind::Primary } else { AnnotationKind::Context };
            first = false;
            let annotation = kind.span(bytes(other.span.start, other.span.end, &file.text));
            snippet = snippet.annotation(if other.text.is_empty() {
                annotation
            } else {
                annotation.label(other.text.as_str())
            });
        }
        group = group.element(snippet);
    }
    for note in &problem.notes {
        group = group.element(Level::NOTE.message(note.as_str()));
    }
    if let Some(hint) = &problem.hint {
        group = group.element(Level::HELP.message(hint.as_str()));
    }
    renderer.render(&[group])
}

/// Clamps a span of the parser to a valid byte range of the text, on character boundaries.
fn bytes(start: u32, end: u32, text: &str) -> Range<usize> {
    let mut start = (start as usize).min(text.len());
    while !text.is_char_boundary(start) {
        start -= 1;
    }
    let mut end = (end as usize).clamp(start, text.len());
    while !text.is_char_boundary(end) {
        end += 1;
    }
    // Of a value with several lines, only the first is marked.
    let line_end = text[start..end].find('\n').map_or(end, |at| start + at);
    start..line_end.max(start)
}
