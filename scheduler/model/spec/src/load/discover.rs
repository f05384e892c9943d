//! Which files a stack is made of, the folder its paths count from, its variables and its name.

use super::{Loader, MAX_ENV_FILE};
use crate::load::copy::{self, CopyOf};
use crate::syntax::code;
use crate::syntax::diagnostic::Diagnostic;
use crate::syntax::dotenv::{self, Format};
use crate::syntax::environment::Environment;
use crate::syntax::interpolate::expand;
use crate::syntax::node::{Node, VariableOrigin};
use crate::syntax::paths::{join, parent};
use crate::syntax::span::{Span, offset};
use crate::syntax::suggest::closest;
use std::collections::BTreeMap;

/// The usual names in orch's order: its own first, then Compose's. `stack.yml` comes last: beside a Compose file it is what the project
/// hands to Swarm.
pub const STACK_FILE_NAMES: [&str; 6] =
    ["stack.yaml", "compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml", "stack.yml"];
/// A file of such a name beside the first one is put on top of it, unless files are named. Those of `stack` belong to a `stack` file only,
/// the others to Compose's only.
pub const OVERRIDE_FILE_NAMES: [&str; 6] = [
    "stack.override.yaml",
    "stack.override.yml",
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

const CONTEXT_VARIABLE: &str = "ORCH_CONTEXT";
/// The variables that say which stack a folder means. They count in `.env` even if other files are named for interpolation.
const SELECTORS: [&str; 2] = [copy::VARIABLE, CONTEXT_VARIABLE];

/// What a stack is made of.
#[derive(Debug, Default)]
pub(super) struct Project {
    pub(super) files: Vec<String>,
    pub(super) folder: String,
    pub(super) environment: Environment,
    pub(super) name: String,
    /// What it is a copy of.
    pub(super) copy: Option<CopyOf>,
    pub(super) is_name_certain: bool,
    pub(super) unset_in_name: Vec<String>,
    pub(super) profiles: Vec<String>,
}

impl Loader<'_> {
    pub(super) fn discover(&mut self) -> Option<Project> {
        let request = self.request;
        let here = request.working_dir.as_str();
        let absolute = |path: &String| if path == "-" { path.clone() } else { self.typed_path(path) };
        let mut files: Vec<String> = request.files.iter().map(absolute).collect();
        let given = request.project_directory.as_ref().map(absolute);
        let mut environment = Environment::of_process(&request.environment);
        let folder_of = |files: &[String]| {
            files.first().filter(|file| *file != "-").map_or_else(|| here.to_owned(), |file| parent(file).to_owned())
        };
        let mut folder = given.clone().unwrap_or_else(|| folder_of(&files));
        self.project_environment(&mut environment, &folder);

        if files.is_empty() {
            if let Some(list) = environment.get("COMPOSE_FILE").filter(|list| !list.is_empty()) {
                let separator = environment.get("COMPOSE_PATH_SEPARATOR").unwrap_or(":").to_owned();
                files = list.split(&*separator).filter(|file| !file.is_empty()).map(|file| join(here, file)).collect();
            } else {
                files = self.search(&folder)?;
            }
            if given.is_none() {
                let found = folder_of(&files);
                if found != folder {
                    folder = found;
                    // The one beside the file, below what was read before.
                    self.default_env_file(&mut environment, &folder);
                }
            }
        }
        if let Some(remote) = files.iter().find(|file| file.contains("://") || file.contains(":/oci")) {
            self.report.add(Diagnostic::error(code::REMOTE, format!("{remote} is not a local file")));
            return None;
        }
        Some(Project { files, folder, environment, ..Project::default() })
    }

    /// A path of the command line, absolute. Shells leave the `~` of `--env-file=~/file` alone.
    fn typed_path(&self, path: &str) -> String {
        match (path.strip_prefix("~/"), self.request.environment.get("HOME")) {
            (Some(rest), Some(home)) => join(home, rest),
            _ => join(&self.request.working_dir, path),
        }
    }

    fn project_environment(&mut self, environment: &mut Environment, folder: &str) {
        let mut named: Vec<String> = self.request.env_files.clone();
        if named.is_empty()
            && let Some(list) = environment.get("COMPOSE_ENV_FILES").filter(|list| !list.is_empty())
        {
            named = list.split(',').map(str::to_owned).collect();
        }
        if named.is_empty() {
            self.default_env_file(environment, folder);
            return;
        }
        let paths: Vec<String> = named.iter().map(|file| self.typed_path(file)).collect();
        self.env_files_below(environment, &paths, None);

        let default = join(folder, ".env");
        for selector in SELECTORS {
            if environment.get(selector).is_some() || !self.names_variable(&default, selector) {
                continue;
            }

            let mut with_default = environment.clone();
            self.default_env_file(&mut with_default, folder);
            for (name, value, origin) in with_default.iter().filter(|(name, ..)| *name == selector) {
                environment.add_below(name, value, origin);
            }
        }
    }

    /// Whether an environment file names a variable. Other mistakes in a file that is not used must not matter.
    fn names_variable(&self, path: &str, variable: &str) -> bool {
        let bytes = self.source.is_file(path).then(|| self.source.read(path, MAX_ENV_FILE).ok()).flatten();
        bytes.is_some_and(|bytes| String::from_utf8_lossy(&bytes).contains(variable))
    }

    fn default_env_file(&mut self, environment: &mut Environment, folder: &str) {
        let disabled = environment.get("COMPOSE_DISABLE_ENV_FILE").is_some_and(is_true);
        let path = join(folder, ".env");
        if !disabled && self.source.is_file(&path) {
            self.env_files_below(environment, &[path], None);
        }
    }

    /// Adds the variables of the files with lower precedence than existing ones; among the files a later one wins.
    pub(super) fn env_files_below(&mut self, environment: &mut Environment, paths: &[String], asked: Option<Span>) {
        let mut layer = Environment::default();
        for path in paths {
            let earlier: BTreeMap<_, _> =
                layer.iter().map(|(name, value, _)| (name.to_owned(), value.to_owned())).collect();
            let lookup = |name: &str| environment.get(name).map(str::to_owned);
            for (assignment, span) in self.env_file(path, Format::Dotenv, asked, &lookup, earlier) {
                layer.set(&assignment.key, &assignment.value, VariableOrigin::File(span));
            }
        }
        for (name, value, origin) in layer.iter() {
            environment.add_below(name, value, origin);
        }
    }

    /// Reads one environment file; what is wrong with it is reported. Its variables see those of `earlier` files, below its own lines.
    pub(super) fn env_file(
        &mut self,
        path: &str,
        format: Format,
        asked: Option<Span>,
        lookup: &dyn Fn(&str) -> Option<String>,
        earlier: BTreeMap<String, String>,
    ) -> Vec<(dotenv::Assignment, Span)> {
        let Some(file) = self.read(path, MAX_ENV_FILE, asked) else { return Vec::new() };
        let text = self.files.get(file).text.clone();
        let span = |range: &std::ops::Range<usize>| Span { file, start: offset(range.start), end: offset(range.end) };
        match dotenv::parse(&text, format, lookup, earlier) {
            Ok(list) => {
                let list = Vec::from_iter(list.into_iter().map(|it| (it.clone(), span(&it.range))));
                self.warn_of_comments(&list);
                self.warn_of_cut_values(path, &list);
                list
            }
            Err(error) => {
                for selector in SELECTORS.into_iter().filter(|selector| text.contains(selector)) {
                    self.unread_selectors.insert(selector, path.to_owned());
                }
                self.report.add(
                    Diagnostic::error(
                        code::ENV_FILE_SYNTAX,
                        format!("line {} of an environment file: {}", error.line, error.message),
                    )
                    .at(span(&error.range), "")
                    .hint("a line is `KEY=VALUE`; values with blanks or `#` may be put in quotes"),
                );
                Vec::new()
            }
        }
    }

    /// A database that Compose has set up may have such a comment as its password.
    fn warn_of_comments(&mut self, assignments: &[(dotenv::Assignment, Span)]) {
        let is_comment = |(it, span): &&(dotenv::Assignment, Span)| {
            it.value.is_empty() && dotenv::comment_as_value(self.files.text(*span)).is_some()
        };
        let found = Vec::from_iter(assignments.iter().filter(is_comment));
        let Some((first, span)) = found.first() else { return };
        let names = Vec::from_iter(found.iter().map(|(it, _)| it.key.as_str())).join(", ");
        let text = format!("Compose takes the comment as the value of {names}; orch reads an empty value");
        let key = &first.key;
        let hint = format!("write `{key}=\"\"` for an empty value; put the comment in quotes to keep Compose's value");
        self.report.add(Diagnostic::warning(code::COMMENT_AS_VALUE, text).at(*span, "").hint(hint));
    }

    /// The warning shows neither the line nor the name of the variable: both may be parts of a password.
    fn warn_of_cut_values(&mut self, path: &str, assignments: &[(dotenv::Assignment, Span)]) {
        let cut = Vec::from_iter(assignments.iter().filter(|(assignment, _)| assignment.is_cut));
        let Some((_, first)) = cut.first() else { return };

        let place =
            format!("{}:{}", super::shown_path(path, &self.request.working_dir), self.files.position(*first).line);
        let keys = Vec::from_iter(cut.iter().map(|(assignment, _)| assignment.key.as_str())).join(", ");
        let text = format!("{place}: a part of {keys} is missing, because a `$` begins a variable that is not set");
        let hint = "to keep the `$`, put the value in single quotes; a database that has started before still has the shorter password";
        self.report.add(Diagnostic::warning(code::UNSET_VARIABLE, text).hint(hint));
    }

    /// Looks for the usual names here and in the folders above.
    fn search(&mut self, start: &str) -> Option<Vec<String>> {
        let mut folder = start;
        loop {
            let found: Vec<String> = STACK_FILE_NAMES
                .iter()
                .map(|name| join(folder, name))
                .filter(|path| self.source.is_file(path))
                .collect();
            if let Some(first) = found.first() {
                if found.len() > 1 {
                    self.report.add(
                        Diagnostic::warning(
                            code::SEVERAL_FILES,
                            format!("several stack files in {folder}; using {first}"),
                        )
                        .note(format!("also there: {}", found[1..].join(", ")))
                        .hint("name the one you mean with `-f`"),
                    );
                }
                let mut files = vec![first.clone()];
                let of_stack = |path: &str| path.rsplit('/').next().is_some_and(|name| name.starts_with("stack."));
                let overrides = OVERRIDE_FILE_NAMES.iter().filter(|name| of_stack(name) == of_stack(first));
                files.extend(overrides.map(|name| join(folder, name)).find(|path| self.source.is_file(path)));
                return Some(files);
            }
            let above = parent(folder);
            if above == folder {
                self.report.add(
                    Diagnostic::error(code::NO_STACK_FILE, format!("no stack file in {start} or in a folder above it"))
                        .note(format!("looked for: {}", STACK_FILE_NAMES.join(", ")))
                        .hint("name one with `-f FILE`"),
                );
                return None;
            }
            folder = above;
        }
    }

    /// The project's name: the command line's, the environment's, the file's, or the folder's. `has_…`: these were read without errors.
    pub(super) fn name(
        &mut self,
        project: &mut Project,
        parsed: &[(String, Vec<Node>)],
        has_environment: bool,
        has_files: bool,
    ) {
        let given = self.request.project_name.as_deref().or_else(|| project.environment.get("COMPOSE_PROJECT_NAME"));
        if let Some(name) = given.filter(|name| !name.is_empty()) {
            if normal_name(name) != name {
                self.report.add(
                    Diagnostic::error(
                        code::PROJECT_NAME,
                        format!(
                            "invalid project name \"{name}\": must consist only of lowercase alphanumeric characters, \
                             hyphens, and underscores as well as start with a letter or number"
                        ),
                    )
                    .hint(format!("use `{}`", normal_name(name))),
                );
            }
            project.name = name.to_owned();
            project.is_name_certain = has_environment || self.request.environment.contains_key("COMPOSE_PROJECT_NAME");
            return;
        }
        project.is_name_certain = has_environment && has_files;
        let documents = || parsed.iter().flat_map(|(_, documents)| documents).rev();
        let written = documents().find_map(|document| document.get("name"));
        project.is_name_certain &= documents().any(|document| document.as_map().is_some());
        let later = documents().take_while(|document| document.get("name").is_none());
        let keys = later.filter_map(Node::as_map).flat_map(|map| map.keys()).filter(|key| !key.starts_with("x-"));
        project.is_name_certain &= closest("name", keys.map(|key| &**key)).is_none();
        project.is_name_certain &= written.is_none_or(|node| node.as_map().is_none() && node.as_list().is_none());
        if let Some(node) = written
            && let Some(text) = node.as_text()
        {
            let expanded = expand(text, &|name| project.environment.get(name));
            project.is_name_certain &= expanded.is_ok();
            let expanded = expanded.unwrap_or_default();
            project.name = normal_name(&expanded.text);
            // That one gets the resulting name as its value.
            let unset = expanded.unset.into_iter().map(|(name, ..)| name).filter(|name| name != "COMPOSE_PROJECT_NAME");
            project.unset_in_name = unset.collect();
        }
        if project.name.is_empty() {
            project.name = normal_name(project.folder.rsplit('/').next().unwrap_or_default());
        }
        if project.name.is_empty() {
            self.report.add(
                Diagnostic::error(code::PROJECT_NAME, "project name must not be empty")
                    .hint("give one with `-p NAME`, or as `name:` at the top of the file"),
            );
        }
    }

    /// The project of a stack that is given by its name alone.
    pub(super) fn without_files(&mut self) -> Project {
        let given = self.request.project_directory.as_ref().map(|folder| self.typed_path(folder));
        let folder = given.unwrap_or_else(|| self.request.working_dir.clone());
        let mut environment = Environment::of_process(&self.request.environment);
        self.project_environment(&mut environment, &folder);
        Project { folder, environment, ..Project::default() }
    }

    /// The copy of the project that the command line or the environment selects.
    pub(super) fn copy(&self, project: &Project) -> Result<Option<CopyOf>, String> {
        let given = self.request.copy.as_deref().or_else(|| project.environment.get(copy::VARIABLE));
        if let (None, Some(path)) = (given, self.unread_selectors.get(copy::VARIABLE)) {
            return Err(format!(
                "cannot tell which copy is meant: {path} has a mistake, and names {}; fix it, or use --copy",
                copy::VARIABLE
            ));
        }
        let given = given.filter(|name| !name.is_empty() && !project.name.is_empty());
        given.map(|name| CopyOf::new(&project.name, name, &self.request.hostname, &project.folder)).transpose()
    }

    /// The context that the environment selects.
    pub(super) fn context(&self, project: &Project) -> Result<Option<String>, String> {
        let given = project.environment.get(CONTEXT_VARIABLE).filter(|name| !name.is_empty());
        if let (None, Some(path)) = (given, self.unread_selectors.get(CONTEXT_VARIABLE)) {
            return Err(format!(
                "cannot tell which context is meant: {path} has a mistake, and names {CONTEXT_VARIABLE}; fix it, or use --context"
            ));
        }
        Ok(given.map(str::to_owned))
    }

    /// Gives the project the name and the variables of its copy.
    pub(super) fn name_copy(&mut self, project: &mut Project) {
        project.environment.remove(copy::ADDRESS_VARIABLE);
        match self.copy(project) {
            Ok(None) => project.environment.remove(copy::VARIABLE),
            Ok(Some(copy)) => {
                project.environment.set(copy::VARIABLE, &copy.name, VariableOrigin::Process);
                project.environment.set(copy::ADDRESS_VARIABLE, &copy.address().to_string(), VariableOrigin::Process);
                (project.name, project.copy) = (copy.stack(), Some(copy));
            }
            Err(why) => {
                self.report.add(Diagnostic::error(code::PROJECT_NAME, why));
                // No command may fall back to the original.
                project.name.clear();
            }
        }
    }
}

/// The words for "yes" of Go's `strconv.ParseBool`, which reads Compose's variables.
pub fn is_true(text: &str) -> bool {
    matches!(text, "1" | "t" | "T" | "true" | "TRUE" | "True")
}

/// Lower case, without what a name must not have.
fn normal_name(text: &str) -> String {
    let lower = text.to_lowercase();
    let kept: String =
        lower.chars().filter(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_')).collect();
    kept.trim_start_matches(['_', '-']).to_owned()
}
