//! The actions of steps, and their inputs.

use std::sync::Arc;

use orch_dockerfile::ignore::Ignore;
use orch_dockerfile::plan::{Action, Copy, CopySource, Mount, MountKind, Run, Source, Stage, Step, Unpack};
use orch_engine::image::{CacheEntry, Digest};

use crate::copy::{self, Downloads};
use crate::error::StepFailure;
use crate::fingerprint::{self, Contents};
use crate::git::{GitAccess, Repository};
use crate::key::Key;
use crate::login;
use crate::mount::{Sources, missing_points};
use crate::parts::Parts;
use crate::remote;
use crate::run::{self, Command};
use crate::select::{self, Piece};
use crate::stage_files::{StageFiles, identity};
use crate::work::Work;

/// A digest of the files of another stage.
type StageDigest<'d> = &'d dyn Fn(usize) -> Result<Option<Digest>, StepFailure>;

/// The sources that a step reads files from.
pub(crate) fn sources(action: &Action) -> Vec<&Source> {
    match action {
        Action::Copy(copy) => vec![&copy.from],
        Action::CreateFolder { .. } => Vec::new(),
        Action::Run(run) => run
            .mounts
            .iter()
            .filter_map(|mount| match &mount.kind {
                MountKind::Bind { from, .. } | MountKind::Cache { from: Some((from, _)), .. } => Some(from),
                _ => None,
            })
            .collect(),
    }
}

/// Whether the content of an address is known before it is downloaded.
fn has_checksum(source: &CopySource) -> bool {
    matches!(source, CopySource::Url { checksum: Some(_), .. } | CopySource::Git { checksum: Some(_), .. })
}

/// Whether something is downloaded.
pub(crate) fn is_remote(copy: &Copy) -> bool {
    copy.sources.iter().any(|source| matches!(source, CopySource::Url { .. } | CopySource::Git { .. }))
}

impl Work<'_> {
    /// The digests of a step's inputs beside the files below it.
    pub(crate) fn parts(
        &self,
        stage: &Stage,
        action: &Action,
        layers: StageDigest<'_>,
        recipes: StageDigest<'_>,
    ) -> Result<Parts, StepFailure> {
        let exact = self.part(stage, action, layers)?;
        let uses_stages = sources(action).iter().any(|source| matches!(source, Source::Stage(_)));
        let recipe = if uses_stages { self.part(stage, action, recipes)? } else { exact };
        Ok(Parts { layers: exact, recipe })
    }

    /// One digest of a step's inputs; `None` if an input is unknown.
    pub(crate) fn part(
        &self,
        stage: &Stage,
        action: &Action,
        stages: StageDigest<'_>,
    ) -> Result<Option<Digest>, StepFailure> {
        let mut key = Key::new("part");
        match action {
            Action::CreateFolder { path, user } => drop(key.text("folder").text(path).text(user)),
            Action::Run(run) => {
                key.text("run").text(&stage.platform.to_string());
                run::describe(&mut key, run);
                key.text(&self.request.settings.network);
                self.host_name().map(|name| key.text(name));
                for mount in &run.mounts {
                    if !self.add_mount(&mut key, mount, stages)? {
                        return Ok(None);
                    }
                }
            }
            Action::Copy(copy) if is_remote(copy) => {
                if !copy.sources.iter().all(has_checksum) {
                    return Ok(None);
                }
                key.text("copy");
                copy::describe(&mut key, copy);
                key.text(&format!("{:?}", copy.sources));
            }
            Action::Copy(copy) => {
                key.text("copy");
                copy::describe(&mut key, copy);
                let files = match &copy.from {
                    Source::Stage(index) => match stages(*index)? {
                        Some(files) => Some(files),
                        None => return Ok(None),
                    },
                    Source::Image(request) => Some(self.identity_of_image(self.image(request)?)?),
                    Source::Scratch | Source::Context | Source::Named(_) => None,
                };
                if files.is_some() {
                    key.digest(files).text(&format!("{:?}", copy.sources));
                } else {
                    let (pieces, _) = self.pieces(copy)?;
                    self.add_pieces(&mut key, copy, &pieces)?;
                }
            }
        }
        Ok(Some(key.finish()))
    }

    fn host_name(&self) -> Option<&String> {
        self.request.evaluation.args.get(run::HOST_NAME_ARGUMENT)
    }

    fn identity_of_image(&self, id: &str) -> Result<Digest, StepFailure> {
        Ok(identity(&self.builder.engine.images().layers_of(id)?))
    }

    /// Adds a mount; `false` if its files are not known.
    fn add_mount(&self, key: &mut Key, mount: &Mount, stages: StageDigest<'_>) -> Result<bool, StepFailure> {
        key.text(&mount.target);
        match &mount.kind {
            MountKind::Bind { from: Source::Stage(index), path, .. } => {
                let Some(files) = stages(*index)? else { return Ok(false) };
                key.digest(Some(files)).text(path);
            }
            MountKind::Bind { from: Source::Image(request), path, .. } => {
                key.digest(Some(self.identity_of_image(self.image(request)?)?)).text(path);
            }
            MountKind::Bind { from, path, .. } => {
                let (tree, _) = self.tree(from)?;
                let found = tree.find(path.as_bytes(), true)?;
                let found = found.ok_or_else(|| StepFailure::new(format!("\"/{path}\": not found")))?;
                fingerprint::add(key, &tree, &found, &Ignore::default(), &self.contents(from, &tree))?;
            }
            MountKind::Cache { id, .. } => drop(key.text("cache").text(id)),
            MountKind::Tmpfs { .. } => drop(key.text("tmpfs")),
            MountKind::Secret { .. } | MountKind::Ssh { .. } => add_credential(key, &mount.kind),
        }
        Ok(true)
    }

    /// Finds the sources of a copy. Dropping the second value removes the downloads.
    fn pieces(&self, copy: &Copy) -> Result<(Vec<Piece>, Vec<Downloads>), StepFailure> {
        let (mut pieces, mut downloads) = (Vec::new(), Vec::new());
        let settings = &self.request.settings;
        for source in &copy.sources {
            let authorization = login::authorization(source, &settings.secrets)?;
            let authorization = authorization.as_deref();
            match source {
                CopySource::Path(path) => {
                    let (tree, _) = self.tree(&copy.from)?;
                    pieces.extend(select::find(&tree, path, copy.parents, copy.unpack != Unpack::Never)?);
                }
                CopySource::Inline { name, content } => {
                    pieces.push(Piece::Text { name: name.clone(), content: content.clone() });
                }
                CopySource::Url { .. } | CopySource::Git { .. } if !self.request.settings.cache_scope.is_empty() => {
                    let why = "`ADD` downloads on the host's network, which is not allowed for a client that is bound to stacks";
                    return Err(StepFailure::new(format!("{why}: download it in a `RUN` step")));
                }
                CopySource::Url { url, checksum } => {
                    let folder = Downloads::new(&self.builder.folder.join("tmp"))?;
                    let name = remote::file(self.host, url, checksum.as_deref(), authorization, folder.path())?;
                    let tree = Arc::new(folder.tree(None)?);
                    pieces.extend(select::find_literally(&tree, name.as_bytes(), copy.unpack == Unpack::Always, None)?);
                    downloads.push(folder);
                }
                CopySource::Git { url, checksum, keep_git_dir, options } => {
                    let folder = Downloads::new(&self.builder.folder.join("tmp"))?;
                    let access = GitAccess::new(&self.builder.folder, settings.ssh.get("default"), &settings.rights);
                    let wanted = Repository {
                        url,
                        checksum: checksum.as_deref(),
                        keep_git_dir: *keep_git_dir,
                        options: *options,
                        authorization,
                    };
                    let (commit, subfolder) = access.clone_into(&wanted, folder.path(), &self.stop)?;
                    // The commit and the options decide the files; those in `.git` also have the time of the download.
                    let revision = Digest::of(format!("{url} {commit} {keep_git_dir} {options:?}").as_bytes());
                    let tree = Arc::new(folder.tree(None)?);
                    pieces.extend(select::find_literally(&tree, subfolder.as_bytes(), false, Some(revision))?);
                    downloads.push(folder);
                }
            }
        }
        Ok((pieces, downloads))
    }

    /// Adds the contents of the copied files to a key.
    fn add_pieces(&self, key: &mut Key, copy: &Copy, pieces: &[Piece]) -> Result<(), StepFailure> {
        // Downloads and here-documents need no context, and a build may have none.
        let contents = if copy.sources.iter().any(|source| matches!(source, CopySource::Path(_))) {
            self.contents(&copy.from, &self.tree(&copy.from)?.0)
        } else {
            Arc::new(Contents::open(&self.builder.folder.join("files"), None))
        };
        Ok(copy::add_pieces(key, pieces, &excluded(copy)?, &contents)?)
    }

    pub(crate) fn copy(
        &self,
        stage: &Stage,
        step: &Step,
        copy: &Copy,
        files: &StageFiles,
        parts: &Parts,
        mut keys: Vec<Digest>,
    ) -> Result<(CacheEntry, bool), StepFailure> {
        let is_repeated = self.is_repeated(stage);
        if let Some(found) = self.find(&keys, files).filter(|_| !is_repeated) {
            return Ok((found, true));
        }
        let exclude = excluded(copy)?;
        let (pieces, _downloads) = self.pieces(copy)?;
        let mut contents: Vec<Digest> = parts.exact().all().collect();
        if is_remote(copy) || matches!(copy.from, Source::Stage(_) | Source::Image(_)) {
            // Other sources may have the same content.
            let mut content = Key::new("content");
            copy::describe(&mut content, copy);
            self.add_pieces(&mut content, copy, &pieces)?;
            let content = content.finish();
            contents.push(content);
            let mut key = self.key("copy", &files.layers);
            key.digest(Some(content));
            keys.push(key.finish());
        }
        if copy.link && !copy.parents && !pieces.is_empty() {
            return self.copy_linked(step, copy, files, (&pieces, &exclude), (&contents, &keys), is_repeated);
        }
        self.result(&keys, step, files, is_repeated, |root| {
            copy::run(root, copy, &pieces, &exclude, self.plan.created, &self.stop)
        })
    }

    pub(crate) fn run_command(
        &self,
        stage: &Stage,
        step: &Step,
        run: &Run,
        index: usize,
        files: &StageFiles,
        keys: Vec<Digest>,
    ) -> Result<(CacheEntry, bool), StepFailure> {
        for source in run.mounts.iter().filter_map(|mount| match &mount.kind {
            MountKind::Cache { from: Some((source, _)), .. } => Some(source),
            _ => None,
        }) {
            // Waits for the stage now: a command that waited later would block a slot that the stage needs.
            self.tree(source)?;
        }
        self.cached_or(&keys, step, files, self.is_repeated(stage), |lower, new| {
            let tree = |source: &Source| self.tree(source);
            let sources = Sources {
                settings: &self.request.settings,
                folders: &self.builder.folders,
                temporary: &self.builder.folder.join("tmp"),
                cancel: &self.stop,
                tree: &tree,
            };
            let mounts = sources.prepare(run)?;
            let empty = [self.builder.folder.join("empty")];
            let merged = self.builder.engine.storage().merged(if lower.is_empty() { &empty } else { lower })?;
            let missing = missing_points(&merged, &mounts)?;
            let command = Command {
                engine: &self.builder.engine,
                host: self.host,
                settings: &self.request.settings,
                cancel: &self.stop,
                run,
                platform: &stage.platform,
                host_name: self.host_name(),
                index,
                lower: lower.to_vec(),
            };
            let (container, ended) = command.execute(mounts)?;
            if ended.is_err() && self.request.shell_at.is_none() {
                return ended;
            }
            self.builder.engine.take_layer(&container.id, new, lower)?;
            run::remove_mount_points(&new.directory(), &missing)?;
            if ended.is_err() {
                self.copy_mounts(run, lower, new);
            }
            ended?;
            orch_engine::copy::record_creator(&new.directory(), &merged, &run.user)?;
            Ok(run::add_runtime_directories(&merged, &new.directory())?)
        })
    }
}

/// Adds the mount of a secret or an SSH agent: its id, never its value.
fn add_credential(key: &mut Key, kind: &MountKind) {
    match kind {
        MountKind::Secret { id, env, .. } => drop(key.text("secret").text(id).text(env.as_deref().unwrap_or_default())),
        MountKind::Ssh { id, .. } => drop(key.text("ssh").text(id)),
        _ => {}
    }
    // The result of a command that ran without it must not serve one that requires it.
    if matches!(kind, MountKind::Secret { required: true, .. } | MountKind::Ssh { required: true, .. }) {
        key.text("required");
    }
}

fn excluded(copy: &Copy) -> Result<Ignore, StepFailure> {
    Ignore::from_patterns(&copy.exclude).map_err(|problem| StepFailure::new(problem.message))
}

#[cfg(test)]
mod tests {
    use orch_dockerfile::plan::Permissions;

    use super::*;

    #[test]
    fn required_secret_or_agent_has_a_cache_key_of_its_own() {
        let keys = |required| {
            let (id, permissions) = ("default".to_owned(), Permissions { mode: 0o400, uid: 0, gid: 0 });
            let ssh = MountKind::Ssh { id: id.clone(), required, permissions };
            [ssh, MountKind::Secret { id, required, permissions, env: None }].map(|kind| {
                let mut key = Key::new("part");
                add_credential(&mut key, &kind);
                key.finish()
            })
        };
        assert!(keys(true).iter().all(|key| !keys(false).contains(key)));
    }
}
