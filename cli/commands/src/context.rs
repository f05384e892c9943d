//! `context …`: named hosts that commands connect to.

use anyhow::Result;
use orch_console::args::{ContextCommand, Global};
use orch_console::contexts::{Context, Contexts, DEFAULT_CONTEXT};
use orch_console::dialect::Dialect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_stack::client::each::Failures;
use serde::Serialize;

/// One row of `context ls`.
#[derive(Debug, Serialize)]
struct Row {
    name: String,
    current: bool,
    host: String,
    description: String,
}

/// Runs a `context` command. None of them connects to an agent or host. `of_project`: the context that `.env` chooses.
pub(crate) fn run(
    global: &Global,
    dialect: Dialect,
    of_project: Option<&str>,
    command: ContextCommand,
) -> Result<Exit> {
    let mut known = Contexts::read()?;
    let chosen = global.context.as_deref().or(of_project);
    match command {
        ContextCommand::Ls(list) => ls(global, chosen, known, &list.format)?,
        ContextCommand::Show => printer::line(&current(chosen, &known)),
        ContextCommand::Create { cert_path, description, name } => {
            Contexts::check_name(&name)?;
            if known.contexts.contains_key(&name) {
                return Err(Failure::new(Exit::Failed, format!("context {name} already exists"))
                    .hint(format!("remove it first: `orch context rm {name}`"))
                    .into());
            }
            let Some(host) = global.host.clone() else {
                return Err(Failure::usage("--host is required")
                    .hint(format!("for example `orch context create {name} --host ssh://root@192.0.2.1`"))
                    .into());
            };
            let cert_path = match cert_path {
                Some(path) => Some(std::path::absolute(&path)?),
                None => None,
            };
            Settings::check_host(&host)?;
            known.contexts.insert(name.clone(), Context { host, cert_path, description, ..Context::default() });
            known.write()?;
            printer::line(&name);
        }
        ContextCommand::Use { name } => {
            known.find(&name)?;
            known.current = if name == DEFAULT_CONTEXT { String::new() } else { name.clone() };
            known.write()?;
            printer::line(&name);
            if let Some(variable) = ["ORCH_HOST", "ORCH_CONTEXT"].into_iter().find(|name| is_set(name)) {
                printer::say(notice::context_overridden(&variable));
            } else if of_project.is_some_and(|other| other != name) {
                printer::say(notice::context_overridden(&"ORCH_CONTEXT in .env"));
            }
        }
        ContextCommand::Rm { force, names } => {
            let mut failures = Failures::new(&names, false, dialect);
            for name in &names {
                failures.add(remove(&mut known, name, force))?;
            }
            return failures.into_result();
        }
    }
    Ok(Exit::Done)
}

fn ls(global: &Global, chosen: Option<&str>, known: Contexts, format: &str) -> Result<()> {
    let format = Format::parse(format)?;
    let current = current(chosen, &known);
    let here = Context { description: "this host".to_owned(), ..Context::default() };
    let all = [(DEFAULT_CONTEXT.to_owned(), here)].into_iter().chain(known.contexts);
    let row = |(name, context): (String, Context)| Row {
        current: name == current,
        name,
        host: context.host,
        description: context.description,
    };
    let rows: Vec<Row> = all.map(row).collect();
    let cells = |row: &Row| {
        let mark = if row.current { "*" } else { "" };
        vec![row.name.clone(), mark.to_owned(), row.host.clone(), row.description.clone()]
    };
    let titles = ["NAME", "CURRENT", "HOST", "DESCRIPTION"];
    printer::listing(&format, global.quiet, &rows, &titles, cells, |row| row.name.clone())?;
    Ok(())
}

fn remove(known: &mut Contexts, name: &str, force: bool) -> Result<()> {
    let default = || Failure::new(Exit::Failed, "the context `default` cannot be removed");
    known.find(name).map_err(|unknown| Failure { exit: Exit::Failed, ..unknown })?.ok_or_else(default)?;
    if known.current == name {
        if !force {
            return Err(Failure::new(Exit::Failed, format!("context {name} is the current context"))
                .hint("run `orch context use default` first, or use `rm -f`")
                .into());
        }
        known.current.clear();
    }
    known.contexts.remove(name);
    known.write()?;
    printer::line(name);
    Ok(())
}

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty())
}

/// Name of the context that commands use now.
fn current(chosen: Option<&str>, known: &Contexts) -> String {
    let variable = std::env::var("ORCH_CONTEXT").unwrap_or_default();
    let name = [chosen.unwrap_or_default(), &variable, &known.current].into_iter();
    name.filter(|name| !name.is_empty()).map(str::to_owned).next().unwrap_or_else(|| DEFAULT_CONTEXT.to_owned())
}
