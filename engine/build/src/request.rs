//! The request for a build, and its result.

use std::collections::{BTreeMap, BTreeSet};

use orch_dockerfile::cache_location::{CacheLocation, CacheTarget};
use orch_dockerfile::evaluate::Request;
use orch_engine::image::{Digest, Platform};
use orch_engine::rights::Rights;

use crate::tree::Tree;

/// The options of a build beside its Dockerfile and contexts.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// The group of the containers: see [`orch_engine::config::ContainerConfig::group`].
    pub group: String,
    /// Not empty for a user who must not affect the builds of others, or reach the host's network: the name of that user's cache.
    pub cache_scope: String,
    /// The user who asked for the build.
    pub rights: Rights,
    /// The network of commands without `--network`; empty for the default one.
    pub network: String,
    /// Further names in `/etc/hosts`: name → address.
    pub extra_hosts: BTreeMap<String, String>,
    /// Resource limits: soft, hard.
    pub ulimits: BTreeMap<String, (i64, i64)>,
    /// Bytes of `/dev/shm`; 0 for the default.
    pub shm_size: u64,
    /// Processes of a step; `None` for no limit.
    pub max_processes: Option<i64>,
    /// Secrets by name.
    pub secrets: BTreeMap<String, Vec<u8>>,
    /// Sockets of SSH agents by name.
    pub ssh: BTreeMap<String, String>,
    /// Run the commands and downloads of all stages again.
    pub no_cache: bool,
    /// Locations to import the cache from.
    pub cache_from: Vec<CacheLocation>,
    /// Locations to export the cache to.
    pub cache_to: Vec<CacheTarget>,
    /// As `no_cache`, for these stages only.
    pub no_cache_stages: BTreeSet<String>,
}

/// A request for a build.
#[derive(Debug)]
pub struct BuildRequest {
    /// The Dockerfile.
    pub dockerfile: Vec<u8>,
    /// Options of the evaluation. The image for this platform gets the tags.
    pub evaluation: Request,
    /// Further platforms to build for.
    pub variants: Vec<Platform>,
    /// The build context.
    pub context: Option<Tree>,
    /// Named contexts that are files.
    pub contexts: BTreeMap<String, Tree>,
    /// The remaining options.
    pub settings: Settings,
    /// Names for the image.
    pub tags: Vec<String>,
    /// Only look for problems.
    pub check: bool,
    /// The position of a debug shell, whose image is built instead.
    pub shell_at: Option<ShellAt>,
}

/// The position of a debug shell in a build. If an earlier step fails, the shell opens there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShellAt {
    /// At the step that fails.
    Failure,
    /// After a step, by its index in the plan.
    Step(usize),
    /// After the last step of a stage, by name or number.
    Stage(String),
}

/// A finished build.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Built {
    /// The image; `None` if only problems were looked for.
    pub id: Option<Digest>,
    /// Bytes of its files.
    pub size: u64,
    /// The number of cached steps.
    pub cached: usize,
}
