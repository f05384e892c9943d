//! Notations of option values that several commands share.

use std::collections::BTreeMap;

use orch_spec::model::Ulimit;

use crate::exit::Failure;

/// Parses `KEY[=VALUE]` texts; a missing value is empty.
pub fn labels(texts: &[String]) -> BTreeMap<String, String> {
    let pairs = texts.iter().map(|text| text.split_once('=').unwrap_or((text, "")));
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Parses `NAME[=VALUE]`; `inherit` looks a missing value up.
pub fn variable(text: &str, inherit: impl FnOnce(&str) -> Option<String>) -> (String, Option<String>) {
    match text.split_once('=') {
        Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
        None => (text.to_owned(), inherit(text)),
    }
}

/// Parses the values of `--build-arg`. As with Docker, an argument that is set nowhere is not passed.
pub fn build_arguments(texts: &[String], inherit: impl Fn(&str) -> Option<String>) -> BTreeMap<String, String> {
    let variables = texts.iter().map(|text| variable(text, &inherit));
    variables.filter_map(|(name, value)| Some((name, value?))).collect()
}

/// Parses the values of `--ulimit`.
///
/// # Errors
/// For the first invalid one.
pub fn ulimits(texts: &[String]) -> Result<BTreeMap<String, Ulimit>, Failure> {
    let parse = |text: &String| Ulimit::parse_named(text).map_err(|e| Failure::usage(format!("--ulimit {text}: {e}")));
    texts.iter().map(parse).collect()
}

/// The fields of a value such as `a=1,"b=2,3"`: separated by commas, except within double quotes.
pub fn fields(text: &str) -> Vec<String> {
    let (mut fields, mut field, mut is_quoted) = (Vec::new(), String::new(), false);
    for letter in text.chars() {
        match letter {
            '"' if is_quoted || field.is_empty() => is_quoted = !is_quoted,
            ',' if !is_quoted => fields.push(std::mem::take(&mut field)),
            _ => field.push(letter),
        }
    }
    fields.push(field);
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_number_sets_both_limits_and_other_forms_name_the_option() {
        let limits = ulimits(&["nofile=10:20".into(), "core=-1".into()]).unwrap();
        assert_eq!((limits["nofile"], limits["core"]), (Ulimit { soft: 10, hard: 20 }, Ulimit { soft: -1, hard: -1 }));
        for wrong in ["nofile", "nofile=", "nofile=x", "nofile=1:", "nofile=1:2:3"] {
            let expected = format!("--ulimit {wrong}: use NAME=SOFT[:HARD], for example nofile=1024:4096");
            assert_eq!(ulimits(&[wrong.into()]).unwrap_err().message, expected);
        }
    }

    #[test]
    fn build_argument_without_a_value_is_inherited_or_left_out() {
        let texts = ["A=1=2", "B=", "HERE", "NOWHERE"].map(String::from);
        let found = build_arguments(&texts, |name| (name != "NOWHERE").then(|| "inherited".to_owned()));
        assert_eq!(found, labels(&["A=1=2", "B", "HERE=inherited"].map(String::from)));
    }
}
