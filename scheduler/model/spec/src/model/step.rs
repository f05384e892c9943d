//! A `pre_start` step as a container: the service, with the step's own keys on top.
//!
//! The volumes, folders, secrets and configs of a step are in the lists of its service, at targets such as `/pre_start[0]/data`. So
//! placement, rights, snapshots and copies cover them without knowing of steps. [`seen_by`] gives each container its part.

use super::mount::{MountSource, MountSpec};
use super::service::{HealthTest, Healthcheck, HookSpec, ServiceSpec, StepKeys};
use crate::extension::Extensions;

const PREFIX: &str = "/pre_start[";

macro_rules! own_keys {
    ($($field:ident)*) => {
        /// The keys that [`StepKeys::keys`] can have.
        pub(crate) const KEYS: &[&str] = &[$(stringify!($field)),*];

        impl StepKeys {
            fn replace_in(&self, spec: &mut ServiceSpec) {
                $(if self.keys.contains(stringify!($field)) {
                    spec.$field.clone_from(&self.values.$field);
                })*
            }
        }
    };
}
own_keys! {
    annotations blkio_config cap_add cap_drop cgroup cgroup_parent cpu_period cpu_quota cpu_shares cpus cpuset
    device_cgroup_rules devices dns dns_opt dns_search domainname entrypoint extra_hosts group_add hostname init labels
    mem_limit mem_reservation mem_swappiness memswap_limit oom_kill_disable oom_score_adj pids_limit privileged
    read_only security_opt shm_size sysctls tmpfs ulimits uts
}

/// The target in the service's lists for a path in a step's container.
pub(crate) fn target(index: usize, path: &str) -> String {
    format!("{PREFIX}{index}]{path}")
}

/// The step and the path that a target stands for. `None` = a path of the service's own container.
pub fn split(target: &str) -> Option<(usize, &str)> {
    let (index, path) = target.strip_prefix(PREFIX)?.split_once(']')?;
    if path.starts_with('/') { Some((index.parse().ok()?, path)) } else { None }
}

/// The mounts or files of a service that a container gets, at their paths there: that of a step, or with `None` the service's own.
pub fn seen_by<T: Clone>(step: Option<&HookSpec>, all: &[T], target: impl Fn(&mut T) -> &mut String) -> Vec<T> {
    let index = step.and_then(|step| step.own.as_ref()).map(|own| own.index);
    let mut inherited = Vec::new();
    let mut own = Vec::new();
    for mut item in all.iter().cloned() {
        match split(target(&mut item)).map(|(owner, path)| (owner, path.to_owned())) {
            None => inherited.push(item),
            Some((owner, path)) if Some(owner) == index => {
                *target(&mut item) = path;
                own.push(item);
            }
            Some(_) => {}
        }
    }
    for item in &mut own {
        let path = target(item);
        inherited.retain_mut(|other| target(other) != path);
    }
    inherited.append(&mut own);
    inherited
}

impl ServiceSpec {
    /// Whether it has steps that run once for all replicas.
    pub fn has_shared_steps(&self) -> bool {
        self.pre_start.iter().any(|step| !step.per_replica)
    }

    /// What the steps set beyond the keys of other hooks.
    pub fn values_of_steps(&self) -> impl Iterator<Item = &Self> {
        self.pre_start.iter().filter_map(|step| Some(&step.own.as_ref()?.values))
    }

    /// A `pre_start` step as a service. What the step does not say is the service's: user and working directory only where it uses the
    /// service's image, and the entry point is the image's.
    pub fn of_step(&self, step: &HookSpec) -> Self {
        let is_own_image = step.image.as_ref().is_none_or(|image| *image == self.image);
        let inherited = |value: &Option<String>| value.clone().filter(|_| is_own_image);
        let mut spec = Self {
            image: step.image.clone().unwrap_or_else(|| self.image.clone()),
            entrypoint: None,
            command: step.command.clone(),
            user: step.user.clone().or_else(|| inherited(&self.user)),
            working_dir: step.working_dir.clone().or_else(|| inherited(&self.working_dir)),
            privileged: step.privileged || self.privileged,
            healthcheck: Some(Healthcheck { test: HealthTest::Disabled, ..Healthcheck::default() }),
            stdin_open: false,
            tty: false,
            volumes: seen_by(Some(step), &self.volumes, |mount| &mut mount.target),
            secrets: seen_by(Some(step), &self.secrets, |grant| &mut grant.target),
            configs: seen_by(Some(step), &self.configs, |grant| &mut grant.target),
            extensions: Extensions::default(),
            ..self.clone()
        };
        spec.environment.extend(step.environment.clone());
        if let Some(own) = &step.own {
            own.replace_in(&mut spec);
            for mount in own.values.volumes.iter().filter(|mount| ends_with_container(mount)) {
                spec.volumes.retain(|other| other.target != mount.target);
                spec.volumes.push(mount.clone());
            }
        }
        spec
    }
}

fn ends_with_container(mount: &MountSpec) -> bool {
    matches!(mount.source, MountSource::Tmpfs { .. } | MountSource::Volume { name: None, .. })
}
