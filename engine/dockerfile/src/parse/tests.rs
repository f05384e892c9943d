use serde_json::Value;

use super::*;
use crate::arguments;
use crate::flags::Flags;

/// Our parser's result for a statement, in the format of BuildKit's.
fn reading(statement: &Statement, escape: char) -> Result<Value, Fault> {
    let (instruction, rest) = arguments::first_word(statement.text.trim());
    let (flags, mut rest) = Flags::split(rest, escape);
    let mut trigger = None;
    let mut keyword = instruction.to_ascii_uppercase();
    if keyword == "ONBUILD" && !rest.is_empty() {
        let (word, arguments) = arguments::first_word(rest);
        trigger = Some(word.to_owned());
        keyword = word.to_ascii_uppercase();
        // The record has neither flags nor documents of triggers.
        (_, rest) = Flags::split(arguments, escape);
    }
    let (kind, value) = value(&keyword, rest, escape)?;
    let documents = statement.documents.iter().filter(|_| trigger.is_none());
    let documents: Vec<_> =
        documents.map(|document| (document.marker.name.clone(), document.content.clone())).collect();
    Ok(serde_json::json!({
        "instruction": instruction,
        "trigger": trigger,
        "json": kind == "json",
        "lines": [statement.lines.first, statement.lines.last],
        "flags": flags,
        "value": value,
        "documents": documents,
    }))
}

fn value(keyword: &str, rest: &str, escape: char) -> Result<(&'static str, Vec<String>), Fault> {
    let text = || if rest.is_empty() { Vec::new() } else { vec![rest.to_owned()] };
    Ok(match keyword {
        "ADD" | "COPY" | "VOLUME" => {
            arguments::json(rest)?.map_or_else(|| ("text", arguments::list(rest)), |list| ("json", list))
        }
        "CMD" | "ENTRYPOINT" | "RUN" | "SHELL" => {
            arguments::json(rest)?.map_or_else(|| ("text", text()), |list| ("json", list))
        }
        "ENV" | "LABEL" if !rest.is_empty() => {
            let pairs = arguments::pairs(keyword, rest, escape)?;
            ("text", pairs.into_iter().flat_map(|pair| [pair.name, pair.value]).collect())
        }
        "ARG" => ("text", arguments::words(rest, escape).into_iter().map(str::to_owned).collect()),
        "EXPOSE" | "FROM" => ("text", arguments::list(rest)),
        "HEALTHCHECK" if !rest.is_empty() => {
            let (kind, command) = arguments::first_word(rest);
            let (form, mut value) = value("CMD", command, escape)?;
            value.insert(0, kind.to_owned());
            (form, value)
        }
        _ => ("text", text()),
    })
}

/// `testdata/record` writes the answers.
#[test]
fn parser_agrees_with_buildkit() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata");
    let mut failures = Vec::new();
    let mut count = 0;
    for file in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if file.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        let cases: Vec<Value> = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
        for case in cases {
            count += 1;
            let text = case["text"].as_str().unwrap();
            let parts = lex::split(text.as_bytes());
            let expected = &case["answer"];
            if expected.is_null() {
                if parse(text.as_bytes()).is_ok() {
                    failures.push(format!("{text}\nis accepted"));
                }
                continue;
            }
            let expected = expected.as_array().unwrap();
            if let Some(problem) = parts.problems.first() {
                failures.push(format!("{text}\n{problem}"));
                continue;
            }
            if parts.statements.len() != expected.len() {
                failures.push(format!("{text}\n{} instructions instead of {}", parts.statements.len(), expected.len()));
                continue;
            }
            for (statement, expected) in parts.statements.iter().zip(expected) {
                // BuildKit does not read the arguments of an unknown instruction.
                let keyword = expected["trigger"].as_str().or(expected["instruction"].as_str()).unwrap_or_default();
                let own = reading(statement, parts.escape);
                if syntax::is_keyword(keyword) && own.as_ref() != Ok(expected) {
                    failures.push(format!("{}\n  {own:?}\n  {expected:?}", statement.text));
                }
            }
        }
    }
    assert!(count > 0 && failures.is_empty(), "{}\n{} of {count}", failures.join("\n\n"), failures.len());
}
