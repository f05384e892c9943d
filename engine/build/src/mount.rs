//! The mounts of a command: files of other stages, cache mounts, secrets, SSH agents.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use orch_dockerfile::ignore::Ignore;
use orch_dockerfile::plan::{MountKind, Permissions, Run, Source};
use orch_engine::config::{InjectedFile, Mount, MountKind as Kind};
use orch_engine::root::Root;

use crate::cache_mount::{CacheMounts, Used};
use crate::cancel::Cancel;
use crate::copy::Downloads;
use crate::error::StepFailure;
use crate::put::Target;
use crate::request::Settings;
use crate::ssh::AgentSocket;
use crate::tree::{SharedTree, Tree, is_folder};

/// Any user of the image may run a here-document.
const SCRIPT_MODE: u32 = 0o755;

/// The mounts and variables of a command. Dropping them removes temporary files and releases cache mounts.
#[derive(Default)]
pub(crate) struct Mounts {
    pub(crate) mounts: Vec<Mount>,
    pub(crate) files: Vec<InjectedFile>,
    /// Secrets as variables.
    pub(crate) env: Vec<String>,
    _copies: Vec<Downloads>,
    _caches: Vec<Used>,
    _agents: Vec<AgentSocket>,
}

/// The sources of mounts.
pub(crate) struct Sources<'s> {
    pub(crate) settings: &'s Settings,
    pub(crate) folders: &'s CacheMounts,
    /// For temporary files.
    pub(crate) temporary: &'s Path,
    pub(crate) cancel: &'s Cancel,
    /// The files of a source, and its layers if it has some.
    pub(crate) tree: &'s dyn Fn(&Source) -> Result<SharedTree, StepFailure>,
}

impl Sources<'_> {
    /// Prepares the mounts of a command.
    pub(crate) fn prepare(&self, run: &Run) -> Result<Mounts, StepFailure> {
        let mut mounts = Mounts::default();
        for mount in &run.mounts {
            let target = &mount.target;
            let mut add = |kind, read_only| mounts.mounts.push(Mount { target: target.clone(), kind, read_only });
            match &mount.kind {
                MountKind::Bind { from, path, writable } => {
                    let (tree, layers) = (self.tree)(from)?;
                    let found = tree.find(path.as_bytes(), true)?;
                    let found = found.ok_or_else(|| StepFailure::new(format!("\"/{path}\": not found")))?;
                    match layers.filter(|layers| !*writable && !layers.is_empty()) {
                        Some(lower) => {
                            let subpath = String::from_utf8_lossy(&found.path).into_owned();
                            add(Kind::Layers { lower, subpath }, true);
                        }
                        None => {
                            // The command sees a copy: a context may have files that are excluded, or that the user may not read.
                            let copy = Downloads::new(self.temporary)?;
                            let source = self.copy(&tree, path, copy.path())?;
                            add(bind(source), !writable);
                            mounts._copies.push(copy);
                        }
                    }
                }
                MountKind::Cache { id, sharing, from, permissions, read_only } => {
                    let fill = |folder: &Path| match from {
                        None => Ok(()),
                        Some((source, path)) => {
                            let (tree, _) = (self.tree)(source)?;
                            self.copy_content(&tree, path, folder)
                        }
                    };
                    let scope = &self.settings.cache_scope;
                    // No Dockerfile has a zero byte.
                    let id = if scope.is_empty() { id.clone() } else { format!("\0{scope}\0{id}") };
                    let used = self.folders.acquire(&id, *sharing, *permissions, self.cancel, fill)?;
                    add(bind(used.path().to_owned()), *read_only);
                    mounts._caches.push(used);
                }
                MountKind::Tmpfs { size } => {
                    let size = size.map(|size| format!("size={size},")).unwrap_or_default();
                    add(Kind::Tmpfs { options: format!("{size}exec,mode=1777") }, false);
                }
                MountKind::Secret { id, required, permissions, env } => {
                    let Some(secret) = self.settings.secrets.get(id) else {
                        if *required {
                            let failure = StepFailure::new(format!("the build has no secret {id}"));
                            return Err(failure.hint(format!("add `--secret id={id},src=FILE`")));
                        }
                        continue;
                    };
                    if let Some(env) = env {
                        mounts.env.push(format!("{env}={}", String::from_utf8_lossy(secret)));
                    }
                    if !target.is_empty() {
                        mounts.files.push(with(file(target, secret.clone()), *permissions));
                    }
                }
                MountKind::Ssh { id, required, permissions } => {
                    // As in BuildKit, the variable names the first SSH mount, even if the build has no agent.
                    if !mounts.env.iter().any(|variable| variable.starts_with("SSH_AUTH_SOCK=")) {
                        mounts.env.push(format!("SSH_AUTH_SOCK={target}"));
                    }
                    let Some(agent) = self.settings.ssh.get(id) else {
                        if *required {
                            let failure = StepFailure::new(format!("the build has no SSH agent {id}"));
                            return Err(failure.hint(format!("add `--ssh {id}`")));
                        }
                        continue;
                    };
                    let folder = Downloads::new(self.temporary)?;
                    let socket = folder.path().join("agent");
                    mounts._agents.push(AgentSocket::open(&socket, agent, &self.settings.rights, *permissions)?);
                    add(bind(socket), false);
                    mounts._copies.push(folder);
                }
            }
        }
        for (path, text) in &run.scripts {
            let folder = Downloads::new(self.temporary)?;
            let script = folder.path().join("script");
            std::fs::write(&script, text)?;
            std::fs::set_permissions(&script, std::fs::Permissions::from_mode(SCRIPT_MODE))?;
            mounts.mounts.push(Mount { target: path.clone(), kind: bind(script), read_only: true });
            mounts._copies.push(folder);
        }
        Ok(mounts)
    }

    /// Copies a file or folder into an empty folder, and returns the path of the copy.
    fn copy(&self, tree: &Tree, path: &str, folder: &Path) -> Result<PathBuf, StepFailure> {
        let root = Root::of_directory(folder)?;
        let target = Target { root: &root, owner: None, mode: None, cancel: self.cancel };
        let found = tree.find(path.as_bytes(), true)?;
        let found = found.ok_or_else(|| StepFailure::new(format!("\"/{path}\": not found")))?;
        let name: &[u8] = b"mounted";
        target.copy(tree, &found, name, name, &Ignore::default())?;
        if is_folder(&found.stat) {
            target.make_folders(name)?;
        }
        Ok(folder.join(std::ffi::OsStr::from_bytes(name)))
    }

    fn copy_content(&self, tree: &Tree, path: &str, folder: &Path) -> Result<(), StepFailure> {
        let root = Root::of_directory(folder)?;
        let target = Target { root: &root, owner: None, mode: None, cancel: self.cancel };
        let found = tree.find(path.as_bytes(), true)?;
        let found = found.ok_or_else(|| StepFailure::new(format!("\"/{path}\": not found")))?;
        Ok(target.copy(tree, &found, b"content", b"/", &Ignore::default())?)
    }
}

fn bind(source: PathBuf) -> Kind {
    Kind::Bind { source, create_host_path: false, propagation: String::new(), recursive: true }
}

fn with(file: InjectedFile, permissions: Permissions) -> InjectedFile {
    InjectedFile { uid: permissions.uid, gid: permissions.gid, mode: permissions.mode, ..file }
}

/// A file of root that only this step sees. Its digest is not recorded: it could reveal a short secret.
fn file(target: &str, content: Vec<u8>) -> InjectedFile {
    InjectedFile {
        target: target.to_owned(),
        content,
        digest: String::new(),
        uid: 0,
        gid: 0,
        mode: 0o400,
        secret: true,
        of_user: false,
    }
}

/// Mount points that the stage does not have, with their missing parents, the deepest first. The runtime creates them.
pub(crate) fn missing_points(root: &Root, mounts: &Mounts) -> io::Result<Vec<PathBuf>> {
    let targets = mounts.mounts.iter().map(|mount| &mount.target);
    let targets = targets.chain(mounts.files.iter().map(|file| &file.target));
    let mut missing = Vec::new();
    let cancel = Cancel::default();
    let resolver = Target { root, owner: None, mode: None, cancel: &cancel };
    for target in targets {
        let path = PathBuf::from(std::ffi::OsStr::from_bytes(&resolver.resolve(target.as_bytes())?));
        for path in path.ancestors().filter(|path| !path.as_os_str().is_empty()) {
            match root.open(path, OFlag::O_PATH | OFlag::O_NOFOLLOW) {
                Ok(_) => break,
                Err(error) if error.kind() == io::ErrorKind::NotFound => missing.push(path.to_owned()),
                Err(error) => return Err(error),
            }
        }
    }
    missing.sort_by_key(|path| std::cmp::Reverse(path.components().count()));
    missing.dedup();
    Ok(missing)
}
