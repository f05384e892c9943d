//! Translates Swarm's specification of a service into orch's. Each field is carried out, refused, or named in a warning.
//!
//! The patterns here have no `..`, so a field that is added to the document does not compile until it is judged. A field without an
//! effect is removed from the document, so that no answer shows it. A value that is Swarm's default becomes none, so that stating it
//! changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use orch_notice as notice;
use orch_spec::model::{
    ByteSize, Constraint, DEFAULT_STOP_TIMEOUT, Data, DeployMode, DeployRestartPolicy, Duration, EndpointMode,
    FailureAction, GrantSpec, NanoCpus, NetworkAttachment, NetworkMode, PortRange, PortSpec, SeccompProfile,
    ServiceSpec, UpdateConfig, UpdateOrder, VolumeSpec, property_name,
};
use orch_spec::{egress, job, placeholder, swarm};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::describe::{DEFAULT_FILE_MODE, IMAGE_LABEL, Place, SECRETS_FOLDER};
use super::document::{
    AppArmor, Config, Container, Dns, Document, Endpoint, FIVE_SECONDS, File, Healthcheck, Limits, LogDriver, Mode,
    Network, Placement, Port, Privileges, Replicated, ReplicatedJob, Reservations, Resources, Restart, Seccomp, Secret,
    Task, Texts, Ulimit, Update,
};
use super::mount::Mounted;
use crate::any_case::is_set;
use crate::container::create::service::{capabilities, check_targets, environment, healthcheck, logging};
use crate::container::{endpoint, request, support};
use crate::refusal::{Answer, Refusal};

/// Swarm's smallest limits and reservations.
const MIN_NANO_CPUS: u64 = 1_000_000;
const MIN_MEMORY_BYTES: i64 = 4 << 20;

/// A service as a client of Swarm has stated it.
#[derive(Debug, Default)]
pub(super) struct Translation {
    pub(super) spec: ServiceSpec,
    /// How to create its named volumes.
    pub(super) volumes: BTreeMap<String, VolumeSpec>,
    pub(super) warnings: Vec<String>,
}

/// Translates a [complete](Document::complete) document, and leaves in it what takes effect, with the IDs of its networks.
pub(super) fn translate(document: &mut Document, place: Place<'_>) -> Answer<Translation> {
    // The name says which service it is, and `complete` has moved the networks.
    let Document { name: _, networks: _, labels, task_template, mode, update_config, rollback_config, endpoint_spec } =
        document;
    let mut made = Translation::default();
    made.task(task_template, place)?;
    made.mode(mode)?;
    let deploy = &mut made.spec.deploy;
    deploy.labels = own_labels(labels, place);
    deploy
        .labels
        .retain(|name, value| place.is_alone || name != IMAGE_LABEL || !is_same_image(value, &made.spec.image));
    deploy.update_config = update_config.as_ref().map(update).transpose()?.flatten();
    deploy.rollback_config = rollback_config.as_ref().map(update).transpose()?.flatten();
    if let Some(Endpoint { mode, ports }) = endpoint_spec {
        deploy.endpoint_mode = Some(variant("endpoint mode", mode)?).filter(|it| *it != EndpointMode::Vip);
        made.spec.ports = ports.iter().map(port).collect::<Answer<_>>()?;
    }
    Ok(made)
}

/// Docker's client adds the default tag to each image that it writes.
pub(super) fn is_same_image(one: &str, other: &str) -> bool {
    one.strip_suffix(":latest").unwrap_or(one) == other.strip_suffix(":latest").unwrap_or(other)
}

/// Without the label that follows from the stack.
fn own_labels(labels: &Texts, place: Place<'_>) -> Texts {
    let mut own = labels.clone();
    own.retain(|name, value| {
        name != swarm::LABEL && (place.is_alone || name != swarm::NAMESPACE || value != place.stack)
    });
    own
}

/// The variant of this name, which orch has from Swarm.
fn variant<T: DeserializeOwned>(what: &str, word: &str) -> Answer<T> {
    serde_json::from_value(word.to_ascii_lowercase().into())
        .map_err(|_| Refusal::invalid(format!("invalid {what}: \"{word}\"")))
}

/// `None` for 0.
fn time(what: &str, nanos: i64) -> Answer<Option<Duration>> {
    if nanos < 0 {
        return Err(Refusal::invalid(format!("{what} cannot be negative")));
    }
    Ok((nanos > 0).then(|| Duration::from_nanos(nanos)))
}

fn text(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

impl Translation {
    fn task(&mut self, task: &mut Task, place: Place<'_>) -> Answer<()> {
        let Task {
            container_spec,
            resources,
            restart_policy,
            placement,
            networks,
            log_driver,
            plugin_spec,
            network_attachment_spec,
            runtime,
            // The handler compares it with the present one.
            force_update: _,
        } = task;
        if runtime != "container" || is_set(plugin_spec) || is_set(network_attachment_spec) {
            return Err(Refusal::unsupported("services that are no containers", "orch has no plug-ins"));
        }
        (*plugin_spec, *network_attachment_spec) = Default::default();
        self.container(container_spec, place)?;
        self.resources(resources.clone().unwrap_or_default())?;
        self.placement(placement.clone().unwrap_or_default())?;
        self.networks(networks, place)?;
        let Restart { condition, delay, max_attempts, window } = restart_policy.clone().unwrap_or_default();
        self.spec.deploy.restart_policy = Some(DeployRestartPolicy {
            condition: Some(variant("RestartCondition", if condition.is_empty() { "any" } else { &condition })?),
            delay: Some(time("the restart delay", delay.unwrap_or(FIVE_SECONDS))?.unwrap_or_default()),
            max_attempts: max_attempts.filter(|it| *it > 0),
            window: time("the restart window", window.unwrap_or(0))?,
        });
        self.spec.logging = log_driver.as_ref().and_then(|it| logging(&log_config(it)));
        Ok(())
    }

    fn container(&mut self, container: &mut Container, place: Place<'_>) -> Answer<()> {
        let Container {
            image,
            labels,
            command,
            args,
            hostname,
            env,
            dir,
            user,
            groups,
            privileges,
            init,
            stop_signal,
            tty,
            open_stdin,
            read_only,
            mounts,
            stop_grace_period,
            healthcheck: check,
            hosts,
            dns_config,
            secrets,
            configs,
            isolation,
            sysctls,
            capability_add,
            capability_drop,
            ulimits,
            oom_score_adj,
        } = container;
        if isolation != "default" {
            self.warnings.push(notice::isolation_without_effect().into());
            "default".clone_into(isolation);
        }
        labels.remove(swarm::LABEL);
        let Dns { nameservers, search, options } = dns_config.clone().unwrap_or_default();
        let words = |words: &[String]| (!words.is_empty()).then(|| words.to_vec());
        let ulimit = |Ulimit { name, soft, hard }: &Ulimit| {
            (name.clone(), orch_spec::model::Ulimit { soft: soft.unwrap_or(0), hard: hard.unwrap_or(0) })
        };
        let grace = stop_grace_period.map(|it| time("StopGracePeriod", it)).transpose()?.map(Option::unwrap_or_default);
        self.spec = ServiceSpec {
            image: image.clone(),
            labels: own_labels(labels, place),
            entrypoint: words(command),
            command: words(args),
            hostname: text(hostname),
            environment: environment(env)?,
            working_dir: text(dir),
            user: text(user),
            group_add: groups.clone(),
            init: *init,
            stop_signal: text(stop_signal),
            tty: *tty,
            stdin_open: *open_stdin,
            read_only: *read_only,
            stop_grace_period: grace.filter(|it| *it != DEFAULT_STOP_TIMEOUT),
            healthcheck: check.clone().filter(|it| *it != Healthcheck::default()).map(health).transpose()?,
            extra_hosts: extra_hosts(hosts)?,
            dns: nameservers,
            dns_search: search,
            dns_opt: options,
            secrets: secrets.iter().map(secret).collect::<Answer<_>>()?,
            configs: configs.iter().map(config).collect::<Answer<_>>()?,
            sysctls: sysctls.clone(),
            cap_add: capabilities(capability_add),
            cap_drop: capabilities(capability_drop),
            ulimits: ulimits.iter().map(ulimit).collect(),
            oom_score_adj: Some(*oom_score_adj).filter(|it| *it != 0),
            ..ServiceSpec::default()
        };
        let mut targets = BTreeSet::new();
        if let Some(grant) = self.spec.secrets.iter().chain(&self.spec.configs).find(|it| !targets.insert(&it.target)) {
            return Err(Refusal::invalid(format!(
                "two secrets or configs have a conflicting target: '{}'",
                grant.target
            )));
        }
        let variables = self.spec.environment.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_ref()?)));
        for (name, _) in variables.chain([("Hostname", &*hostname)]).filter(|(_, it)| placeholder::has_unknown(it)) {
            self.warnings.push(notice::template_not_filled(&name).into());
        }
        privileges.iter_mut().try_for_each(|it| self.privileges(it))?;
        self.mounts(mounts, place)
    }

    fn mounts(&mut self, mounts: &mut [Value], place: Place<'_>) -> Answer<()> {
        let mut all = Vec::new();
        for mount in mounts {
            let (mounted, volume, unknown) = Mounted::translate(mount, place.stack)?;
            all.push(mounted);
            self.warnings.extend(support::unknown(&unknown));
            // Of several mounts of one volume, any may have its options.
            let is_known = |it: &VolumeSpec| self.volumes.contains_key(&it.name) && it.driver_opts.is_empty();
            let volume = volume.filter(|it| !is_known(it));
            self.volumes.extend(volume.map(|it| (it.name.clone(), it)));
        }
        Mounted::set_all(&mut self.spec, all);
        check_targets(&self.spec)
    }

    fn privileges(&mut self, privileges: &mut Privileges) -> Answer<()> {
        let Privileges { credential_spec, selinux_context, seccomp, app_armor, no_new_privileges } = privileges;
        if is_set(&std::mem::take(credential_spec)) {
            self.warnings.push(notice::credential_spec_without_effect().into());
        }
        // What `Disable` turns off is not there.
        if selinux_context.as_object().is_some_and(|it| it.iter().any(|(name, it)| name != "Disable" && is_set(it))) {
            self.warnings.push(notice::selinux_context_without_effect().into());
            *selinux_context = Value::Null;
        }
        let options = &mut self.spec.security_opt;
        options.no_new_privileges = no_new_privileges.then_some(true);
        let Seccomp { mode, profile } = seccomp.clone().unwrap_or_default();
        options.seccomp = match (mode.as_str(), String::from_utf8(profile.0)) {
            ("" | "default", _) => None,
            ("unconfined", _) => Some(SeccompProfile::Unconfined),
            ("custom", Ok(profile)) if !profile.is_empty() => Some(SeccompProfile::Profile(profile)),
            _ => return Err(Refusal::invalid(format!("invalid seccomp mode \"{mode}\", or it lacks its profile"))),
        };
        let AppArmor { mode } = app_armor.clone().unwrap_or_default();
        options.apparmor = match mode.as_str() {
            "" | "default" => None,
            "disabled" => Some("unconfined".to_owned()),
            _ => return Err(Refusal::invalid(format!("invalid AppArmor mode: \"{mode}\""))),
        };
        Ok(())
    }

    fn resources(&mut self, Resources { limits, reservations }: Resources) -> Answer<()> {
        let (cpus, bytes) =
            (|nanos| (nanos > 0).then_some(NanoCpus(nanos)), |bytes| (bytes != 0).then_some(ByteSize(bytes)));
        let resources = &mut self.spec.deploy.resources;
        let Limits { nano_cpus, memory_bytes, pids } = limits.unwrap_or_default();
        (resources.limits.cpus, resources.limits.memory) = (cpus(nano_cpus), bytes(memory_bytes));
        resources.limits.pids = Some(pids).filter(|it| *it != 0);
        let Reservations { nano_cpus, memory_bytes, generic_resources } = reservations.unwrap_or_default();
        (resources.reservations.cpus, resources.reservations.memory) = (cpus(nano_cpus), bytes(memory_bytes));
        if generic_resources.is_empty() {
            return Ok(());
        }
        Err(Refusal::unsupported(
            "generic resources",
            "use a label of the nodes and a constraint, or `gpus` in a stack file",
        ))
    }

    fn placement(&mut self, placement: Placement) -> Answer<()> {
        // Clients copy the platforms from the image, and a task runs only where its image does.
        let Placement { constraints, preferences, max_replicas, platforms: _ } = placement;
        let constraint = |text: &String| {
            text.parse::<Constraint>()
                .map_err(|()| Refusal::invalid(format!("constraint expected one operator from ==, !=: {text}")))
        };
        let made = &mut self.spec.deploy.placement;
        made.constraints = constraints.iter().map(constraint).collect::<Answer<_>>()?;
        made.spread = preferences.iter().map(|it| property_name(&it.spread.spread_descriptor)).collect();
        made.max_replicas_per_node = max_replicas;
        Ok(())
    }

    fn networks(&mut self, networks: &mut [Network], place: Place<'_>) -> Answer<()> {
        let count = networks.len();
        for Network { target, aliases, driver_opts } in networks {
            // The planner refuses one that does not exist.
            let found = endpoint::find_network(place.networks, target);
            let name = found.map_or_else(|| target.clone(), |it| it.name.clone());
            found.into_iter().for_each(|it| *target = endpoint::id(it));
            for option in std::mem::take(driver_opts).into_keys() {
                self.warnings
                    .push(format!("the option {option} for network {name} has no effect: orch does not know it"));
            }
            let aliases = aliases.iter().filter(|it| *it != place.service).cloned().collect();
            match name.as_str() {
                "host" if count == 1 => self.spec.network_mode = NetworkMode::Host,
                "bridge" if count == 1 => self.spec.network_mode = NetworkMode::Bridge,
                "host" | "bridge" => {
                    return Err(Refusal::invalid(format!("network {name} cannot be combined with others")));
                }
                "none" => return Err(Refusal::invalid("The network none cannot be used with services")),
                _ => {
                    drop(self.spec.networks.insert(name, NetworkAttachment { aliases, ..NetworkAttachment::default() }))
                }
            }
        }
        Ok(())
    }

    fn mode(&mut self, Mode { replicated, global, replicated_job, global_job }: &Mode) -> Answer<()> {
        let deploy = &mut self.spec.deploy;
        (deploy.mode, deploy.replicas) = match (replicated, global, replicated_job, global_job) {
            (Some(Replicated { replicas }), None, None, None) => (DeployMode::Replicated, *replicas),
            (None, Some(_), None, None) => (DeployMode::Global, None),
            (None, None, Some(ReplicatedJob { max_concurrent, total_completions }), None) => {
                let limit =
                    max_concurrent.filter(|it| *it > 0).map(|it| ("max_concurrent".to_owned(), Data::Int(it.into())));
                self.spec.extensions.insert(job::KEY.to_owned(), Data::Map(limit.into_iter().collect()));
                (DeployMode::ReplicatedJob, *total_completions)
            }
            (None, None, None, Some(_)) => (DeployMode::GlobalJob, None),
            _ => return Err(Refusal::invalid("must specify only one service mode")),
        };
        Ok(())
    }
}

fn log_config(LogDriver { name, options }: &LogDriver) -> request::LogConfig {
    request::LogConfig { kind: name.clone(), config: options.clone() }
}

/// Judges the values that a stack file may have and a client of Swarm may not, unless the service has them already. Returns warnings.
pub(super) fn judge_changes(written: &Document, present: &Document) -> Answer<Vec<String>> {
    let (task, former) = (&written.task_template, &present.task_template);
    let Resources { limits, reservations } =
        task.resources.clone().filter(|_| task.resources != former.resources).unwrap_or_default();
    let amounts =
        [limits.map(|it| (it.nano_cpus, it.memory_bytes)), reservations.map(|it| (it.nano_cpus, it.memory_bytes))];
    for (cpus, bytes) in amounts.into_iter().flatten() {
        if cpus != 0 && cpus < MIN_NANO_CPUS {
            return Err(Refusal::invalid("invalid cpu value: Must be at least 0.001"));
        }
        if bytes != 0 && bytes < MIN_MEMORY_BYTES {
            return Err(Refusal::invalid("invalid memory value: Must be at least 4MiB"));
        }
    }
    if written.labels.get(egress::LABEL).is_some_and(|it| present.labels.get(egress::LABEL) != Some(it)) {
        let label = egress::LABEL;
        return Err(Refusal::invalid(format!(
            "{label} limits containers only as their label: use --container-label, or `labels` outside of `deploy`"
        )));
    }
    let rolls_back = |of: &Document| of.rollback_config.as_ref().is_some_and(|it| it.failure_action == "rollback");
    if rolls_back(written) && !rolls_back(present) {
        return Err(Refusal::invalid("the failure action of a rollback is pause or continue"));
    }
    let Some(driver) = task.log_driver.as_ref().filter(|_| task.log_driver != former.log_driver) else {
        return Ok(Vec::new());
    };
    Ok(support::of_log(&log_config(driver))?.into_iter().map(|it| it.text).collect())
}

fn health(check: Healthcheck) -> Answer<orch_spec::model::Healthcheck> {
    let Healthcheck { test, interval, timeout, retries, start_period, start_interval } = check;
    healthcheck(&request::Healthcheck { test, interval, timeout, retries, start_period, start_interval }, &[])
}

/// From lines as in `/etc/hosts`.
fn extra_hosts(lines: &[String]) -> Answer<BTreeMap<String, Vec<String>>> {
    let mut hosts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for line in lines {
        let words = Vec::from_iter(line.split_whitespace());
        let [address, _, ..] = words[..] else {
            return Err(Refusal::invalid(format!("invalid entry of Hosts \"{line}\": write ADDRESS NAME")));
        };
        words[1..].iter().for_each(|name| hosts.entry((*name).to_owned()).or_default().push(address.to_owned()));
    }
    Ok(hosts)
}

fn secret(Secret { file, secret_id, secret_name }: &Secret) -> Answer<GrantSpec> {
    grant(file.as_ref(), [secret_id, secret_name], SECRETS_FOLDER)
}

fn config(Config { file, runtime, config_id, config_name }: &Config) -> Answer<GrantSpec> {
    if !runtime.is_null() {
        return Err(Refusal::unsupported("configs for the runtime", "they are for Windows; give the config a File"));
    }
    grant(file.as_ref(), [config_id, config_name], "/")
}

/// `references`: ID and name of the secret or config.
fn grant(file: Option<&File>, references: [&String; 2], folder: &str) -> Answer<GrantSpec> {
    let source = references.into_iter().find_map(|it| text(it));
    let Some((source, File { name, uid, gid, mode })) = source.zip(file.filter(|it| !it.name.is_empty())) else {
        return Err(Refusal::invalid("a reference to a secret or config needs its ID or name, and a File with a Name"));
    };
    let id = |id: &String| match id.parse::<u32>() {
        Err(_) if !id.is_empty() => {
            Err(Refusal::invalid(format!("the UID and GID of {name} are numbers, and \"{id}\" is none")))
        }
        // Without one, the file would belong to the container's user.
        id => Ok(Some(id.unwrap_or(0))),
    };
    let target = if name.starts_with('/') { name.clone() } else { format!("{folder}{name}") };
    Ok(GrantSpec { source, target, uid: id(uid)?, gid: id(gid)?, mode: mode.filter(|it| *it != DEFAULT_FILE_MODE) })
}

fn update(config: &Update) -> Answer<Option<UpdateConfig>> {
    let Update { parallelism, delay, failure_action, monitor, max_failure_ratio, order } = config;
    let ratio = max_failure_ratio.unwrap_or(0.0).to_string().parse();
    let made = UpdateConfig {
        parallelism: parallelism.filter(|it| *it != 1),
        delay: time("the delay of an update", *delay)?,
        failure_action: Some(variant("update failure action", failure_action)?)
            .filter(|it| *it != FailureAction::Pause),
        monitor: time("the monitor of an update", *monitor)?.filter(|it| it.as_nanos() != FIVE_SECONDS),
        max_failure_ratio: ratio
            .map_err(|_| Refusal::invalid("MaxFailureRatio cannot be less than 0 or bigger than 1"))?,
        order: Some(variant("update order", order)?).filter(|it| *it != UpdateOrder::StopFirst),
    };
    Ok(Some(made).filter(|it| *it != UpdateConfig::default()))
}

pub(super) fn port(Port { name, protocol, target_port, published_port, publish_mode }: &Port) -> Answer<PortSpec> {
    if *target_port == 0 {
        return Err(Refusal::invalid("a published port needs its TargetPort"));
    }
    Ok(PortSpec {
        published: (*published_port > 0).then_some(PortRange { start: *published_port, end: *published_port }),
        target: *target_port,
        protocol: variant("protocol", protocol)?,
        mode: variant("publish mode", publish_mode)?,
        name: text(name),
        ..PortSpec::default()
    })
}
