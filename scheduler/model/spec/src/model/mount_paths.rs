//! The paths of the host in a stack's mounts, and their moves to other folders.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{Data, MountSource, ServiceSpec, StackSpec, VolumeSpec};
use crate::extension::snapshot::{self, included};
use crate::syntax::paths;

impl VolumeSpec {
    /// The folder of the host that a volume with these options stands for, with `o: bind`.
    pub fn bound_folder(options: &BTreeMap<String, String>) -> Option<&String> {
        if included::is_bind(options.get("o")?) { options.get("device") } else { None }
    }
}

impl StackSpec {
    /// Gives the included folders of `x-snapshots` these paths, by key, and moves the mounts of those folders and of the paths in them.
    pub fn move_included(&mut self, paths: &BTreeMap<String, String>) {
        let mut moves = Vec::new();
        if let Some(mut policy) = self.stored_policy().cloned() {
            moves = policy.move_included(paths);
            self.extensions.insert(snapshot::KEY.to_owned(), policy.to_data());
        }
        self.move_mounts(&moves);
    }

    /// [`Self::move_mounts`], and the same for the folders that `x-snapshots` includes, leaves out, or has as its repository.
    pub fn move_folders(&mut self, moves: &[(String, String)]) {
        self.move_mounts(moves);

        let Some(policy) = self.stored_policy() else { return };
        let Data::Map(mut written) = policy.to_data() else { return };
        let moved = |path: &String| {
            let mut path = path.clone();
            move_path(&mut path, moves);
            path
        };
        if let Some(repo) = &policy.repo {
            written.insert("repo".to_owned(), Data::Text(moved(repo)));
        }
        if !policy.include.is_empty() {
            let include = policy.include.iter().map(|(key, path)| (key.clone(), Data::Text(moved(path))));
            written.insert("include".to_owned(), Data::Map(include.collect()));
        }
        if !policy.exclude.is_empty() {
            let sorted: BTreeSet<String> = policy.exclude.iter().map(moved).collect();
            written.insert("exclude".to_owned(), Data::List(sorted.into_iter().map(Data::Text).collect()));
        }
        self.extensions.insert(snapshot::KEY.to_owned(), Data::Map(written));
    }

    /// Moves the mounts of each first folder, and of the paths in it, to the second.
    pub fn move_mounts(&mut self, moves: &[(String, String)]) {
        for service in self.services.values_mut() {
            service.move_binds(moves);
        }
        for volume in self.volumes.values_mut() {
            if VolumeSpec::bound_folder(&volume.driver_opts).is_some()
                && let Some(path) = volume.driver_opts.get_mut("device")
            {
                move_path(path, moves);
            }
        }
    }
}

impl ServiceSpec {
    /// [`StackSpec::move_mounts`] for the bind mounts of one service.
    pub fn move_binds(&mut self, moves: &[(String, String)]) {
        for mount in &mut self.volumes {
            if let MountSource::Bind { path, .. } = &mut mount.source {
                move_path(path, moves);
            }
        }
    }
}

fn move_path(path: &mut String, moves: &[(String, String)]) {
    for (from, to) in moves {
        if let Some(below) = Path::new(path).strip_prefix(from).ok().and_then(Path::to_str) {
            *path = paths::join(to, below);
            return;
        }
    }
}
