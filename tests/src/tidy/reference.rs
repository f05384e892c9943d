//! Reference pages are complete: every variable, command and key of the stack file that the code has stands in a table.

use std::collections::{BTreeMap, BTreeSet};

use super::File;
use super::promise::quoted;
use super::source::split;

const VARIABLES: &str = "docs/configuration.md";
const TEST_VARIABLES: &str = "CONTRIBUTING.md";
const COMMANDS: &str = "docs/commands.md";
const KEYS: &str = "docs/stack-file.md";

/// What the beginning of every variable of orch is.
const PREFIX: &str = concat!("ORCH", "_");

/// What is in backquotes in the tables of a page.
fn listed<'f>(files: &'f [File], page: &str) -> BTreeSet<&'f str> {
    let text = files.iter().find(|f| f.path == page).map_or("", |f| &f.text);
    text.lines().filter(|line| line.starts_with('|')).flat_map(quoted).collect()
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Variables of programs and scripts that neither the configuration page nor the table of the tests' variables has.
#[must_use]
pub fn unlisted_variables(files: &[File]) -> Vec<String> {
    let cells = listed(files, VARIABLES).into_iter().chain(listed(files, TEST_VARIABLES));
    let listed: BTreeSet<&str> = cells.flat_map(|text| text.split(|c| !is_word(c))).collect();
    let mut findings = BTreeMap::new();
    for file in files.iter().filter(|f| !f.path.ends_with(".md")) {
        for (at, _) in file.text.match_indices(PREFIX) {
            let name: String = file.text[at..].chars().take_while(|c| is_word(*c)).collect();
            if name != PREFIX && !file.text[..at].ends_with(is_word) && !listed.contains(&*name) {
                findings.entry(name).or_insert(&file.path);
            }
        }
    }
    findings.iter().map(|(name, path)| format!("{VARIABLES} or {TEST_VARIABLES} lacks {name} of {path}")).collect()
}

/// Keys of the stack file's tables that the page of keys lacks.
#[must_use]
pub fn unlisted_keys(files: &[File]) -> Vec<String> {
    let listed: BTreeSet<&str> = listed(files, KEYS).into_iter().flat_map(|text| text.split('.')).collect();
    let schema = files.iter().filter(|f| f.path.starts_with("scheduler/spec/src/schema/"));
    let keys: BTreeSet<&str> =
        schema.flat_map(|f| f.text.split("key(\"").skip(1)).filter_map(|rest| rest.split('"').next()).collect();
    keys.difference(&listed).map(|key| format!("{KEYS} lacks the key `{key}`")).collect()
}

/// Commands that the page of commands lacks.
#[must_use]
pub fn unlisted_commands(files: &[File]) -> Vec<String> {
    let listed = listed(files, COMMANDS);
    let grammar =
        files.iter().filter(|f| f.path == "cli/commands/src/args.rs" || f.path.starts_with("cli/commands/src/args/"));
    let grammar: String = grammar.map(|f| split(&f.text).0).collect();
    let types = types(&grammar);
    let mut commands = Vec::new();
    collect(&types, "Command", "orch", &mut commands);
    let missing = commands.into_iter().filter(|command| !listed.contains(&**command));
    missing.map(|command| format!("{COMMANDS} lacks `{command}`")).collect()
}

/// A type of the command line's grammar.
struct Type<'g> {
    /// Whether its variants are commands.
    is_subcommand: bool,
    lines: Vec<&'g str>,
}

/// The types by name. Formatted code ends each with a brace at the beginning of a line.
fn types(grammar: &str) -> BTreeMap<&str, Type<'_>> {
    let mut types = BTreeMap::new();
    let (mut derive, mut current) = ("", None);
    for line in grammar.lines() {
        if line.starts_with("#[derive") {
            derive = line;
        } else if line == "}" {
            current = None;
        } else if let Some(name) = current {
            types.entry(name).and_modify(|found: &mut Type<'_>| found.lines.push(line));
        } else if let Some((_, rest)) = line.split_once("enum ").or_else(|| line.split_once("struct ")) {
            let name = rest.split(|c| !is_word(c)).next().unwrap_or_default();
            types.insert(name, Type { is_subcommand: derive.contains("Subcommand"), lines: Vec::new() });
            current = Some(name);
        }
    }
    types
}

/// Adds the commands of a type, with `before` in front of their names.
fn collect(types: &BTreeMap<&str, Type<'_>>, name: &str, before: &str, commands: &mut Vec<String>) {
    let groups = |lines: &[&str]| -> Vec<String> {
        let words = lines.iter().flat_map(|line| line.split(|c| !is_word(c)));
        words.filter(|word| types.get(word).is_some_and(|found| found.is_subcommand)).map(str::to_owned).collect()
    };
    let Some(found) = types.get(name) else { return };
    let mut is_hidden = false;
    for line in &found.lines {
        let variant = line.strip_prefix("    ").filter(|rest| rest.starts_with(|c: char| c.is_ascii_uppercase()));
        let Some(variant) = variant else {
            is_hidden |= line.contains("hide = true") && line.starts_with("    #");
            continue;
        };
        let (word, rest) = variant.split_at(variant.find(|c| !is_word(c)).unwrap_or(variant.len()));
        let command = format!("{before} {}", kebab_case(word));
        let direct = groups(&[rest]);
        // `config` is a command, and has some of its own.
        let optional = rest.split(|c| !is_word(c)).filter_map(|word| types.get(word)).filter(|t| !t.is_subcommand);
        let optional: Vec<String> = optional.flat_map(|t| groups(&t.lines)).collect();
        for group in direct.iter().chain(&optional) {
            collect(types, group, &command, commands);
        }
        if direct.is_empty() && !is_hidden {
            commands.push(command);
        }
        is_hidden = false;
    }
}

/// `DialStdio` → `dial-stdio`, as clap does.
fn kebab_case(name: &str) -> String {
    let mut text = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !text.is_empty() {
            text.push('-');
        }
        text.push(c.to_ascii_lowercase());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRAMMAR: &str = "\
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start
    Up(Up),
    #[command(subcommand)]
    Image(Box<ImageCommand>),
    Config(Config),
    #[command(hide = true)]
    DialStdio,
}
#[derive(Debug, Args)]
pub(crate) struct Config {
    pub command: Option<ImageCommand>,
}
#[derive(Debug, Subcommand)]
pub(crate) enum ImageCommand {
    Ls {
        /// All
        all: bool,
    },
}
";

    fn tree(page: &str, rows: &str) -> Vec<File> {
        vec![
            File::new(page, rows),
            File::new("cli/commands/src/args.rs", GRAMMAR),
            File::new("scheduler/spec/src/schema/top.rs", "key(\"image\", TEXT), key(\"test\", ANY)"),
            File::new("tests/run", &format!("{PREFIX}HOST=a {PREFIX}LOG=b")),
        ]
    }

    #[test]
    fn commands_with_their_subcommands_are_found_and_hidden_ones_are_not() {
        let all = "| `orch up`, `orch image ls`, `orch config`, `orch config ls` | |";
        assert_eq!(unlisted_commands(&tree(COMMANDS, all)), Vec::<String>::new());
        assert_eq!(unlisted_commands(&tree(COMMANDS, "")).len(), 4);
    }

    #[test]
    fn variables_and_keys_missing_from_their_tables_are_found() {
        let rows = format!("| `{PREFIX}HOST` |");
        assert_eq!(unlisted_variables(&tree(VARIABLES, &rows)).len(), 1);
        assert_eq!(unlisted_keys(&tree(KEYS, "| `healthcheck.test` |")).len(), 1);
    }

    #[test]
    fn variables_may_stand_on_either_page() {
        let mut files = tree(VARIABLES, &format!("| `{PREFIX}HOST` |"));
        files.push(File::new(TEST_VARIABLES, &format!("| `{PREFIX}LOG` |")));
        assert_eq!(unlisted_variables(&files), Vec::<String>::new());
    }
}
