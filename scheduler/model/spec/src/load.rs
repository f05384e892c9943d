//! From files to a spec: reading, interpolation, `include`, `extends`, merging, checking, normalisation, binding.
//!
//! The order of the stages decides many results, and is the one of the Compose specification's reference loader: each
//! document of each file is interpolated, gets its includes underneath, has its `!reset`s carried out, its `extends`
//! resolved, and is merged onto what came before, which is then checked as a whole. Only the finished stack gets
//! defaults, absolute paths, implicit dependencies, profiles and the checks across services.
//!
//! Every stage reports its problems and continues, so that one run shows all mistakes.

pub(crate) mod bind;
pub(crate) mod check;
pub(crate) mod consistency;
pub mod copy;
mod discover;
mod environment;
mod extends;
mod include;
pub(crate) mod invalid_values;
mod jobs;
#[cfg(test)]
pub(crate) mod json_schema;
pub(crate) mod key_check;
pub(crate) mod merge;
pub(crate) mod moved_keys;
pub(crate) mod normalize;
pub mod output;
mod pages;
mod read;
pub(crate) mod scalar;
pub(crate) mod schema;
mod select;
mod snapshot_folders;
mod steps;
pub(crate) mod unsupported_values;

pub use crate::syntax::source::{MAX_CONTENT, ReadError, Source};
pub use discover::{OVERRIDE_FILE_NAMES, STACK_FILE_NAMES, is_true};
use read::shown_path;

use self::check::Check;
use self::consistency::Inactive;
use self::copy::CopyOf;
use self::merge::{apply_marks, merge, strip_marks};
use self::schema::{Merge, STACK};
use crate::model::{ServiceSpec, StackSpec, lan};
use crate::syntax::code;
use crate::syntax::diagnostic::{Diagnostic, Report};
use crate::syntax::environment::Environment;
use crate::syntax::interpolate::{Interpolation, keep_variables};
use crate::syntax::node::{Node, Value, VariableOrigin};
use crate::syntax::paths::Base;
use crate::syntax::span::{FileId, Files, Span};
use std::collections::BTreeMap;

/// A stack file larger than this is a mistake: the largest known ones are below 100 KiB.
pub const MAX_STACK_FILE: usize = 8 << 20;
/// Environment files hold settings.
pub const MAX_ENV_FILE: usize = 1 << 20;
/// Real stacks do not include deeper, and every level is a recursive call.
const MAX_INCLUDE_DEPTH: usize = 32;
/// Files that one load may include; a file reached over many ways is read each time.
const MAX_INCLUDES: u32 = 500;
/// As with includes, every level is a recursive call.
const MAX_EXTENDS_DEPTH: usize = 64;
/// Values that `extends` may copy: as many again as a whole stack may have.
const MAX_EXTENDED_NODES: usize = 200_000;

/// What to load and how.
#[derive(Clone, Debug)]
pub struct LoadRequest {
    /// `-f`, in order; empty = look for the usual names. `-` is standard input.
    pub files: Vec<String>,
    /// The folder in which the command runs, absolute.
    pub working_dir: String,
    /// `--project-directory`.
    pub project_directory: Option<String>,
    /// `-p`.
    pub project_name: Option<String>,
    /// `--copy`; empty = the original. Without it, `ORCH_COPY` counts.
    pub copy: Option<String>,
    /// The host names of the agent's stacks. Without them, a copy keeps none of its file.
    pub known_hosts: Option<copy::KnownHosts>,
    /// The name of the machine, for `--copy auto`.
    pub hostname: String,
    /// `--profile`; those of `COMPOSE_PROFILES` are used when this is empty.
    pub profiles: Vec<String>,
    /// `--env-file`, in order.
    pub env_files: Vec<String>,
    /// Services that are enabled regardless of their profiles, in addition to the others (`up SERVICE`, `run SERVICE`).
    pub enabled: Vec<String>,
    /// Services named on the command line; empty = all that are enabled.
    pub services: Vec<String>,
    /// Whether the dependencies of named services belong to the spec (not with `--no-deps`).
    pub with_dependencies: bool,
    /// Whether networks, volumes, secrets and configs that no service uses belong to the spec.
    pub all_resources: bool,
    /// Whether the content of secrets, configs and profiles is read; not needed for only inspecting a file.
    pub read_contents: bool,
    /// Whether a secret may lack its file or variable. See [`Loaded::missing_secrets`].
    pub allows_missing_secrets: bool,
    /// The process environment.
    pub environment: BTreeMap<String, String>,
    /// Stages to leave out, for inspecting an incomplete file.
    pub skip: Skip,
}

/// Stages that can be left out.
#[derive(Clone, Copy, Debug, Default)]
pub struct Skip {
    /// Checks across services.
    pub consistency: bool,
    /// Implicit network, implicit dependencies, names of resources.
    pub normalization: bool,
    /// Making paths absolute.
    pub paths: bool,
    /// Variables.
    pub interpolation: bool,
    /// Reading `env_file` and `label_file` into `environment` and `labels`.
    pub env_files: bool,
    /// Reading what `include` names.
    pub includes: bool,
    /// Rules about single resources that go beyond the kinds of their keys.
    pub values: bool,
}

impl Default for LoadRequest {
    fn default() -> Self {
        Self {
            files: Vec::new(),
            working_dir: "/".into(),
            project_directory: None,
            project_name: None,
            copy: None,
            known_hosts: None,
            hostname: String::new(),
            profiles: Vec::new(),
            env_files: Vec::new(),
            enabled: Vec::new(),
            services: Vec::new(),
            with_dependencies: true,
            all_resources: false,
            read_contents: true,
            allows_missing_secrets: false,
            environment: BTreeMap::new(),
            skip: Skip::default(),
        }
    }
}

/// The result of a load.
#[derive(Debug)]
pub struct Loaded {
    /// The spec; `None` when there is an error among the problems.
    pub spec: Option<StackSpec>,
    /// Services whose profile is off, but whose images others are built on.
    pub bases: BTreeMap<String, ServiceSpec>,
    /// Errors and warnings, in the order of files and lines.
    pub problems: Vec<Diagnostic>,
    /// The errors that [`LoadRequest::allows_missing_secrets`] has left out of `problems`. Their secrets have no content.
    pub missing_secrets: Vec<Diagnostic>,
    /// The merged tree in canonical form, for `config`. Present as far as the files could be read at all.
    pub tree: Option<Node>,
    /// The files that were read.
    pub files: Files,
    /// The project's name.
    pub name: String,
    /// What the project is a copy of.
    pub copy: Option<CopyOf>,
    /// No file or variable that could not be read may give the project another name.
    pub is_name_certain: bool,
    /// The variables in `name` that are not set and have no default.
    pub unset_in_name: Vec<String>,
    /// The folder that relative paths count from.
    pub project_directory: String,
    /// The stack files of the command line (or those that were found), absolute.
    pub stack_files: Vec<String>,
    /// The variables of the interpolation with their values.
    pub environment: BTreeMap<String, String>,
    /// Profiles that services of the files name, enabled or not.
    pub profiles: Vec<String>,
}

impl Loaded {
    /// Whether there is an error among the problems.
    pub fn has_errors(&self) -> bool {
        self.problems.iter().any(Diagnostic::is_error)
    }
}

/// Reads a stack. Never fails as such: what is wrong is among the problems of the result.
pub fn load(request: &LoadRequest, source: &dyn Source) -> Loaded {
    let mut loader = Loader::new(request, source);
    let outcome = loader.run();
    let Loader { files, mut report, bases, missing_secrets, .. } = loader;
    report.problems.sort_by_key(|problem| problem.labels.first().map(|label| (label.span.file, label.span.start)));
    let failed = report.has_errors();
    let (spec, tree, project) = match outcome {
        Some((spec, tree, project)) => (spec.filter(|_| !failed), Some(tree), project),
        None => (None, None, discover::Project::default()),
    };
    Loaded {
        spec,
        bases,
        problems: report.problems,
        missing_secrets,
        tree,
        files,
        name: project.name,
        copy: project.copy,
        is_name_certain: project.is_name_certain,
        unset_in_name: project.unset_in_name,
        project_directory: project.folder,
        stack_files: project.files,
        environment: project.environment.iter().map(|(name, value, _)| (name.to_owned(), value.to_owned())).collect(),
        profiles: project.profiles,
    }
}

/// The copy that a request selects of the stack with this name. Reads only environment files, and needs no stack file.
///
/// # Errors
/// Why its name is not valid.
pub fn selected_copy(request: &LoadRequest, source: &dyn Source, original: &str) -> Result<Option<CopyOf>, String> {
    let mut loader = Loader::new(request, source);
    let project = loader.discover().unwrap_or_else(|| loader.without_files());
    loader.copy(&discover::Project { name: original.to_owned(), ..project })
}

/// The context that the environment files of a request name. Reads only those, and needs no stack file.
///
/// # Errors
/// When a file that names one has a mistake.
pub fn selected_context(request: &LoadRequest, source: &dyn Source) -> Result<Option<String>, String> {
    let mut loader = Loader::new(request, source);
    let project = loader.discover().unwrap_or_else(|| loader.without_files());
    loader.context(&project)
}

/// One load.
struct Loader<'a> {
    /// For the variable of the copy and that of the context, an environment file with a mistake that names it.
    unread_selectors: BTreeMap<&'static str, String>,
    request: &'a LoadRequest,
    source: &'a dyn Source,
    files: Files,
    report: Report,
    /// Files that something extends from, by scope and path.
    extended: BTreeMap<(u32, String), extends::ExtendedFile>,
    scopes: u32,
    /// Values copied by `extends` so far.
    extended_nodes: usize,
    /// Bytes that variables expanded to so far.
    expanded: usize,
    /// See [`Loaded::missing_secrets`].
    missing_secrets: Vec<Diagnostic>,
    /// See [`Loaded::bases`].
    bases: BTreeMap<String, ServiceSpec>,
}

/// What a group of files is read with: the command line's, or those of one `include`.
#[derive(Clone, Debug)]
struct Scope {
    /// Distinguishes scopes, whose variables differ.
    id: u32,
    /// Folder of relative paths.
    folder: String,
    environment: Environment,
    /// Files on the way here, for cycles.
    chain: Vec<String>,
}

impl<'a> Loader<'a> {
    fn new(request: &'a LoadRequest, source: &'a dyn Source) -> Self {
        Self {
            request,
            source,
            files: Files::default(),
            report: Report::default(),
            extended: BTreeMap::new(),
            scopes: 0,
            extended_nodes: 0,
            expanded: 0,
            unread_selectors: BTreeMap::new(),
            missing_secrets: Vec::new(),
            bases: BTreeMap::new(),
        }
    }

    fn run(&mut self) -> Option<(Option<StackSpec>, Node, discover::Project)> {
        let mut project = self.discover()?;
        let has_environment = !self.report.has_errors();
        let parsed = self.parse_files(&project.files);
        let is_complete = parsed.len() == project.files.len();
        self.name(&mut project, &parsed, has_environment, is_complete);
        self.name_copy(&mut project);
        project.environment.set("COMPOSE_PROJECT_NAME", &project.name, VariableOrigin::Process);
        let scope = Scope {
            id: 0,
            folder: project.folder.clone(),
            environment: project.environment.clone(),
            chain: project.files.clone(),
        };
        let is_empty = parsed.iter().flat_map(|(_, documents)| documents).all(is_blank);
        let mut tree = self.model(parsed, &scope)?;
        if is_empty && is_complete {
            self.report.add(
                Diagnostic::error(code::EMPTY_FILE, "empty compose file: there is nothing in it")
                    .at(tree.span, "")
                    .hint("a stack file begins with `services:` and names at least one"),
            );
        }
        let inactive = self.resolve_stack(&mut tree, &mut project, &scope);
        let is_selected = self.selection(&tree, &inactive);
        if !self.request.skip.consistency && is_complete {
            let report = &mut self.report;
            consistency::Consistency { report, stack: &tree, inactive: &inactive, is_selected: &is_selected }.run();
        }
        select::drop_optional(&mut tree, &inactive);
        self.select(&mut tree);
        self.check_effects(&tree, &is_selected);
        if !self.request.skip.env_files {
            self.resolve_env_files(&mut tree, &scope, &is_selected);
        }
        self.resolve_pages(&mut tree, &is_selected);
        if let Some(copy) = &project.copy {
            copy::proxies::leave_out(&mut self.report, &self.files, &mut tree, copy);
        }
        if !is_complete || self.report.has_errors() {
            return Some((None, tree, project));
        }
        let spec = self.bind(&mut tree, &project, &inactive, &is_selected);
        Some((Some(spec), tree, project))
    }

    /// The documents of each file that is YAML.
    fn parse_files(&mut self, paths: &[String]) -> Vec<(String, Vec<Node>)> {
        let mut parsed = Vec::new();
        for path in paths {
            if let Some(documents) = self.parse_file(path, None) {
                parsed.push((path.clone(), documents));
            }
        }
        parsed
    }

    /// Gives the merged stack its name, defaults and paths, and applies the profiles and the copy. Returns the services that are off.
    fn resolve_stack(
        &mut self,
        tree: &mut Node,
        project: &mut discover::Project,
        scope: &Scope,
    ) -> BTreeMap<String, Inactive> {
        tree.put("name", Node::text(project.name.as_str(), tree.span));
        self.finish_model(tree, scope);
        if !self.request.skip.normalization {
            normalize::normalize(tree, &project.name);
        }
        if !self.request.skip.interpolation {
            key_check::resolve_snapshots(&mut self.report, tree, &scope.folder);
        }
        project.profiles = select::profiles(tree);
        let inactive = self.apply_profiles(tree, project);
        key_check::warn_below_top(&mut self.report, tree);
        // After the profiles: what a service that is off does to a volume or the host's network does not count.
        if let Some(copy) = &project.copy {
            copy::rewrite(&mut self.report, tree, copy, self.request.known_hosts.as_ref());
        }
        if !self.request.skip.interpolation {
            key_check::resolve_replication(&mut self.report, tree);
        }
        inactive
    }

    /// Warns of keys without an effect, and refuses those that no host can carry out.
    fn check_effects(&mut self, tree: &Node, is_selected: &impl Fn(&str) -> bool) {
        consistency::warn_unsupported(&mut self.report, tree);
        unsupported_values::warn(&mut self.report, tree, self.source.is_file("/sys/fs/selinux/enforce"));
        lan::warn(&mut self.report, tree);
        if !self.request.skip.consistency {
            invalid_values::refuse(&mut self.report, tree, is_selected, self.request.read_contents);
            lan::refuse(&mut self.report, tree);
            jobs::check(&mut self.report, tree);
            steps::refuse(&mut self.report, tree);
        }
    }

    /// Makes the typed model, and leaves in the tree only what the model has.
    fn bind(
        &mut self,
        tree: &mut Node,
        project: &discover::Project,
        inactive: &BTreeMap<String, Inactive>,
        is_selected: &impl Fn(&str) -> bool,
    ) -> StackSpec {
        let mut binder = bind::Binder {
            report: &mut self.report,
            files: &self.files,
            source: self.source,
            environment: &project.environment,
            read_contents: self.request.read_contents,
            missing_secrets: self.request.allows_missing_secrets.then_some(&mut self.missing_secrets),
        };
        let mut spec = binder.stack(tree, &project.name, is_selected, self.request.all_resources);
        for name in inactive.keys() {
            self.bases.extend(spec.services.remove_entry(name));
            if let Some(services) = tree.get_mut("services").and_then(Node::as_map_mut) {
                services.shift_remove(name.as_str());
            }
        }
        if !self.request.skip.consistency && !self.request.skip.interpolation {
            key_check::check_live_keys(&mut self.report, tree, &spec);
        }
        spec.copy.clone_from(&project.copy);
        spec.inactive_services = inactive.keys().cloned().collect();
        // A volume whose name is a variable is used as well.
        if !self.request.all_resources && !self.request.skip.interpolation {
            select::prune(&mut spec);
            select::prune_tree(tree, &spec);
        }
        spec
    }

    /// All documents of all files merged and checked.
    fn model(&mut self, files: Vec<(String, Vec<Node>)>, scope: &Scope) -> Option<Node> {
        let mut stack: Option<Node> = None;
        for (path, documents) in files {
            let mut seen_version = false;
            for mut document in documents {
                if document.is_null() {
                    stack = stack.or(Some(Node::map(document.span)));
                    continue;
                }
                if document.as_map().is_none() {
                    self.report.add(
                        Diagnostic::error(
                            code::NOT_A_MAPPING,
                            format!("a stack file must be a mapping at its top, not {}", document.kind_name()),
                        )
                        .at(document.span, "the top level has keys such as `services:`"),
                    );
                    continue;
                }
                self.interpolate(&mut document, scope);
                self.version(&mut document, &mut seen_version);
                self.apply_includes(&mut document, scope);
                if let Some(stack) = &mut stack {
                    apply_marks(stack, &document);
                }
                moved_keys::with_jobs_as_services(&mut document, |document| self.apply_extends(document, &path, scope));
                strip_marks(&mut document);
                key_check::warn_at_top(&mut self.report, &document);
                let mut check = Check::new(&mut self.report, &self.files);
                check.partial = true;
                let mut merged = match stack.take() {
                    Some(base) => merge(&mut check, base, document, &STACK, Merge::ByKind),
                    None => document,
                };
                check.partial = false;
                check.node(&mut merged, &STACK);
                stack = Some(merged);
            }
        }
        let start = Span { file: FileId(0), start: 0, end: 0 };
        match stack {
            Some(stack) => Some(stack),
            None if self.files.iter().next().is_some() => Some(Node::map(start)),
            None => None,
        }
    }

    fn interpolate(&mut self, node: &mut Node, scope: &Scope) {
        if self.request.skip.interpolation {
            keep_variables(node);
            return;
        }
        let mut interpolation = Interpolation {
            environment: &scope.environment,
            files: &self.files,
            report: &mut self.report,
            expanded: self.expanded,
            path: Vec::new(),
        };
        interpolation.tree(node);
        self.expanded = interpolation.expanded;
    }

    fn version(&mut self, document: &mut Node, seen: &mut bool) {
        let Some(entry) = document.as_map_mut().and_then(|map| map.shift_remove("version")) else { return };
        if !matches!(entry.node.value, Value::Text(_) | Value::Invalid) {
            let mut check = Check::new(&mut self.report, &self.files);
            check.path.push(crate::load::check::Step::Key("version".into()));
            let mut node = entry.node;
            check.wrong(&mut node, crate::load::check::Expected::Text("a text"));
        } else if !std::mem::replace(seen, true) {
            self.report.add(
                Diagnostic::warning(code::OBSOLETE, "`version` is obsolete and ignored")
                    .at(entry.key, "remove this line"),
            );
        }
    }

    /// Done once for a group of files, before it is merged into another group or the whole.
    fn finish_model(&mut self, tree: &mut Node, scope: &Scope) {
        moved_keys::fold(&mut self.report, tree);
        normalize::defaults(tree);
        if !self.request.skip.values {
            let mut check = Check::new(&mut self.report, &self.files);
            consistency::single_values(&mut check, tree);
        }
        if !self.request.skip.paths {
            let home = self.request.environment.get("HOME").map(String::as_str);
            Base { folder: &scope.folder, home }.stack(tree);
        }
        normalize::resolve_environment(tree, &scope.environment);
        environment::resolve_contents(tree, &scope.environment);
    }
}

fn is_blank(document: &Node) -> bool {
    document.is_null() || document.as_map().is_some_and(|map| map.is_empty())
}
