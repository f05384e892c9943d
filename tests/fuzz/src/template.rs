//! Templates of `--format`.

use std::collections::BTreeMap;

use orch_template::{Form, Template};
use serde_json::json;

use crate::input::texts;

/// Any template ends, with a text or an error. Text without an action is printed as it is, and so is a quoted one.
pub(crate) fn run(input: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(input) else { return false };
    let row = json!({
        "ID": "0123456789abcdef", "Name": "wéb one", "Size": -1.5, "Count": 3, "Up": true, "Nothing": null,
        "Ports": [80, 443], "Labels": {"a": "b", "c.d": ""}, "State": {"exit_code": 1, "Log": [{"Output": "ok"}]},
    });
    let labels = BTreeMap::from([("a".to_owned(), "b".to_owned())]);
    let fill = |text: &str, form| Template::parse(text)?.fill(&row, &labels, form).map_err(|error| error.to_string());
    if !text.contains(['`', '\\']) {
        assert_eq!(fill(&format!("{{{{`{text}`}}}}"), Form::Go).as_deref(), Ok(text), "a quoted text");
    }
    let filled = [Form::Go, Form::Json].map(|form| fill(text, form));
    if !text.contains("{{") && !text.contains('\\') {
        assert_eq!(filled[0].as_deref(), Ok(text), "a text without an action");
    }
    filled.iter().any(Result::is_ok)
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    texts(&[
        r#"{{.ID}}\t{{.State.ExitCode}} {{json .}} {{.Label "a"}} {{- /* note */ -}} {{$.Labels.a}}\n"#,
        r#"{{range $i, $p := .Ports}}{{if eq $i 0 7}}{{continue}}{{else if gt $p 80}}{{break}}{{end}}{{else}}-{{end}}"#,
        r#"{{with .Nothing}}a{{else with .State}}{{(index .Log 0).Output}}{{else}}b{{end}}{{range $}}{{.}}{{end}}"#,
        r#"{{$a := .Name}}{{$a = print $a $a 1 nil}}{{$a | upper | lower | title | println}}{{len $a}}"#,
        r#"{{printf "%-8s|%05d|%.2f|%q|%x|%%|%v" .Name .Count .Size `r` 255 .Labels}}"#,
        r#"{{join (split .Name " ") ","}}{{pad .ID 1 2}}{{truncate .ID 4}}{{slice .ID 1 3}}{{slice .Ports 1}}"#,
        r#"{{and .Up (not false) (or 0 "\"")}}{{ne 1 2}}{{lt "a" "b"}}{{le 1.5 +2}}{{ge -1 0}}{{index .Labels "c.d"}}"#,
    ])
}
