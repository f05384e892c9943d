//! Interpolation and env files, through the loader of stack files.

use std::collections::BTreeMap;

use orch_spec::load::{LoadRequest, Loaded, ReadError, Skip, Source, load};
use orch_spec::output::{to_json, to_yaml};
use orch_spec::render::render_plain;
use serde_json::Value;

use crate::input::texts;

const STACK_FILE: &str = "/stack.yaml";

/// A stack file, and the env file `/env`.
struct Files<'a> {
    stack: &'a str,
    env: &'a [u8],
}

impl Source for Files<'_> {
    fn read(&self, path: &str, _limit: usize) -> Result<Vec<u8>, ReadError> {
        match path {
            STACK_FILE => Ok(self.stack.into()),
            "/env" => Ok(self.env.into()),
            _ => Err(ReadError::Missing),
        }
    }

    fn is_file(&self, path: &str) -> bool {
        matches!(path, STACK_FILE | "/env")
    }
}

/// Loads the files. Each problem can be shown, and marks whole characters of its file.
fn loaded(stack: &str, env: &[u8], skip: Skip) -> Loaded {
    let environment = [("SET", "é $x"), ("EMPTY", "")].map(|(name, value)| (name.to_owned(), value.to_owned()));
    let request = LoadRequest {
        files: vec![STACK_FILE.into()],
        project_name: Some("fuzz".into()),
        environment: BTreeMap::from(environment),
        skip,
        ..LoadRequest::default()
    };
    let loaded = load(&request, &Files { stack, env });
    render_plain(&loaded.problems, &loaded.files);
    for label in loaded.problems.iter().flat_map(|problem| &problem.labels) {
        let marked = loaded.files.get(label.span.file).text.get(label.span.start as usize..label.span.end as usize);
        assert!(marked.is_some(), "{label:?} marks no text");
    }
    loaded
}

/// The variables of the service; `None` after an error.
fn environment(loaded: &Loaded) -> Option<Value> {
    let tree = loaded.tree.as_ref().filter(|_| !loaded.has_errors())?;
    Some(to_json(tree, false)["services"]["a"]["environment"].take())
}

/// A stack file in which the variable `A` of a service has this value.
fn stack_with(value: &str) -> String {
    let escape = |letter: char| match letter {
        ' '..='~' | 'é' if !matches!(letter, '"' | '\\') => letter.to_string(),
        _ => format!("\\U{:08x}", u32::from(letter)),
    };
    let value: String = value.chars().map(escape).collect();
    format!("services: {{a: {{image: a, environment: {{A: \"{value}\"}}}}}}")
}

/// With each `$` doubled, a text means itself. What `config` prints loads to the same value.
pub(crate) fn interpolation(input: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(input) else { return false };
    let value = |stack: &str| environment(&loaded(stack, b"", Skip::default()));
    if let Some(found) = value(&stack_with(&text.replace('$', "$$"))) {
        assert_eq!(found["A"], text, "with each `$` doubled");
    }
    let stack = stack_with(text);
    if let Some(tree) = loaded(&stack, b"", Skip { interpolation: true, ..Skip::default() }).tree {
        let is_named = |variable: &orch_spec::Variable| text.contains(&variable.name);
        assert!(orch_spec::variables(&tree).iter().all(is_named), "only the text's variables are listed");
    }
    let first = loaded(&stack, b"", Skip::default());
    let (Some(found), Some(tree)) = (environment(&first), &first.tree) else { return false };
    assert_eq!(value(&to_yaml(tree)), Some(found), "the printed stack");
    true
}

pub(crate) fn interpolation_seeds() -> Vec<Vec<u8>> {
    texts(&[
        "$SET ${SET} $$ $ é $UNSET",
        "${UNSET:-a${EMPTY:-${SET}}} ${EMPTY-b} ${UNSET-{c}}",
        "${SET:+a$SET} ${EMPTY+b} ${SET:?why} ${EMPTY?why $SET}",
    ])
}

/// In both formats, the kind of line ends changes neither the variables nor the places of problems. Quoted values are read again.
pub(crate) fn env_file(input: &[u8]) -> bool {
    let read = |format: &str, env: &[u8]| {
        let stack = format!("services: {{a: {{image: a, env_file: [{{path: /env{format}}}]}}}}");
        let loaded = loaded(&stack, env, Skip::default());
        let labels = loaded.problems.iter().flat_map(|problem| &problem.labels);
        (environment(&loaded), labels.map(|label| loaded.files.position(label.span)).collect::<Vec<_>>())
    };
    let [found, _] = ["", ", format: raw"].map(|format| {
        let found = read(format, input);
        if let Some(text) = str::from_utf8(input).ok().filter(|text| !text.contains('\r')) {
            assert_eq!(read(format, text.replace('\n', "\r\n").as_bytes()), found, "with the line ends of Windows");
        }
        found.0
    });
    let Some(Value::Object(variables)) = &found else { return found.is_some() };
    let line = |(name, value): (&String, &Value)| {
        let value = value.as_str().unwrap_or_default().replace('\\', "\\\\").replace('\0', "\\0000");
        format!("{name}=\"{}\"\n", value.replace('"', "\\\"").replace('$', "\\$").replace('\r', "\\r"))
    };
    // Expansion may have made the values longer than a file may be.
    let written: String = variables.iter().map(line).collect();
    if written.len() <= orch_spec::load::MAX_ENV_FILE {
        assert_eq!(read("", written.as_bytes()).0, found, "written in quotes");
    }
    true
}

pub(crate) fn env_file_seeds() -> Vec<Vec<u8>> {
    let mut seeds = texts(&[
        "# note\nA=plain é # note\nexport B = $A$A\nC: ${UNSET:-${B}}\nSET\nA\n\nd.e-f[0]=\n",
        "A='one\nt\\'wo $SET'\nB=\"a\\n\\t\\\"\\$\\\\\\0101 ${A:?why}\nmore\" # note\n",
        "\u{feff}A=1\r\nB=\"é\r\n3\"\r\n",
        "A=1\rB=2\r",
    ]);
    seeds.push("\u{feff}A=é\n".encode_utf16().flat_map(u16::to_le_bytes).collect());
    seeds
}
