//! Generates the reference in `docs/commands.md` from the grammar, and compares the page with it. `UPDATE_EXPECT=1` rewrites the page.

use std::collections::BTreeMap;

use clap::{Arg, ArgAction, Command};

use super::{command, help};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/commands.md");
/// The line that ends the hand-written part of the page.
const MARKER: &str = "<!-- Generated from here on: UPDATE_EXPECT=1 cargo test -p orch-console reference -->\n";
/// More options of an earlier command are named without their meaning; so few are read faster than a link is followed.
const MAX_REPEATED_OPTIONS: usize = 2;

fn reference(mut root: Command) -> String {
    root.build();
    let mut page = format!("\n## Global options\n\n{}", list(root.get_arguments().filter(|arg| !arg.is_hide_set())));
    let mut first_users = BTreeMap::new();
    for command in subcommands(&root) {
        describe(command, root.get_name(), &mut first_users, &mut page);
    }
    page
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// Appends a command and its subcommands. `first_users` has the first command of each described option.
fn describe(command: &Command, parent: &str, first_users: &mut BTreeMap<String, String>, page: &mut String) {
    let name = format!("{parent} {}", command.get_name());
    let level = if parent.contains(' ') { "###" } else { "##" };
    let (positional, options): (Vec<&Arg>, Vec<&Arg>) =
        command.get_arguments().filter(|arg| is_own(arg)).partition(|arg| arg.is_positional());
    let usage: String = positional.iter().map(|arg| format!(" {}", notation(arg))).collect();
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
    let usage = if usage.is_empty() { usage } else { format!("`{name}{usage}`: ") };
    let aliases: String = command.get_visible_aliases().map(|alias| format!(" Also `{parent} {alias}`.")).collect();
    page.push_str(&format!("\n{level} {name}\n\n{usage}{}.{aliases}\n", one_line(&about).trim_end_matches('.')));
    let example =
        |(line, comment): (&str, &str)| format!("{line}{}{comment}\n", if comment.is_empty() { "" } else { "   # " });
    let examples: String = help::examples(command, name.trim_start_matches("orch ")).into_iter().map(example).collect();
    if !examples.is_empty() {
        page.push_str(&format!("\n```\n{examples}```\n"));
    }
    // "`IMAGE`: Image" adds nothing to the usage.
    let explained = positional.into_iter().filter(|arg| meaning(arg).contains(' '));
    let arguments = list(explained) + &options_once(&name, &options, first_users);
    if !arguments.is_empty() {
        page.push_str(&format!("\n{arguments}"));
    }
    subcommands(command).for_each(|command| describe(command, &name, first_users, page));
}

/// Lists the options of the command `name`, with a link for those that an earlier command describes.
fn options_once(name: &str, options: &[&Arg], first_users: &mut BTreeMap<String, String>) -> String {
    let mut first_user = |arg: &Arg| first_users.entry(entry(arg)).or_insert_with(|| name.to_owned()).clone();
    let users: Vec<String> = options.iter().map(|arg| first_user(arg)).collect();
    let (mut own, mut shared) = (String::new(), BTreeMap::<&str, Vec<String>>::new());
    for (arg, user) in options.iter().zip(&users) {
        if user != name && users.iter().filter(|other| *other == user).count() > MAX_REPEATED_OPTIONS {
            shared
                .entry(user)
                .or_default()
                .push(arg.get_long().map_or_else(|| notation(arg), |long| format!("--{long}")));
        } else {
            own.push_str(&entry(arg));
        }
    }
    let link = |(user, names): (&str, Vec<String>)| {
        format!("- As for [{user}](#{}): `{}`\n", user.replace(' ', "-"), names.join("`, `"))
    };
    own + &shared.into_iter().map(link).collect::<String>()
}

/// Whether an argument is visible and not among the global options.
fn is_own(arg: &Arg) -> bool {
    !help::is_shared(arg) && !arg.is_hide_set() && !matches!(arg.get_action(), ArgAction::Help)
}

fn list<'a>(arguments: impl Iterator<Item = &'a Arg>) -> String {
    arguments.map(entry).collect()
}

fn entry(arg: &Arg) -> String {
    format!("- `{}`: {}\n", notation(arg), meaning(arg))
}

/// `-t, --timeout SECONDS`, or `[SERVICE]...`.
fn notation(arg: &Arg) -> String {
    let text = arg.to_string().replace(['<', '>'], "");
    match (arg.get_short(), arg.get_long()) {
        (Some(short), Some(_)) => format!("-{short}, {text}"),
        _ => text,
    }
}

fn meaning(arg: &Arg) -> String {
    let help = one_line(&arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default());
    let mut notes = Vec::new();
    let mut note = |label: &str, values: Vec<String>| {
        notes.extend((!values.is_empty()).then(|| format!("{label} `{}`", values.join("`, `"))));
    };
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
        let values: Vec<String> = values.map(|value| value.get_name().to_owned()).collect();
        if !values.iter().all(|value| help.contains(value)) {
            note("one of", values);
        }
        let defaults = arg.get_default_values().iter().filter(|value| !value.is_empty());
        note("default", defaults.map(|value| value.display().to_string()).collect());
    }
    note("variable", arg.get_env().iter().map(|name| name.display().to_string()).collect());
    note("also", arg.get_visible_aliases().into_iter().flatten().map(|alias| format!("--{alias}")).collect());
    if notes.is_empty() { help } else { format!("{help} ({})", notes.join("; ")) }
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn page_of_commands_matches_the_grammar() {
    let page = std::fs::read_to_string(PAGE).expect("the page exists");
    let (written, found) = page.split_once(MARKER).expect("the page has the marker");
    let generated = reference(command());
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(PAGE, [written, MARKER, &generated].concat()).expect("the page can be written");
        return;
    }
    let difference = found.lines().zip(generated.lines()).find(|(found, generated)| found != generated);
    assert!(
        found == generated,
        "docs/commands.md is outdated; UPDATE_EXPECT=1 rewrites it. First difference: {difference:#?}"
    );
}
