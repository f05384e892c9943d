//! What becomes of each field of a container's request: it is carried out, refused, or named in a warning.
//!
//! The patterns here have no `..`, so a field that is added to the request does not compile until it is judged. Fields that the request
//! does not know at all get a warning from [`unknown`].

use orch_notice as notice;

use super::request::{
    BindOptions, CreateRequest, DeviceRequest, DriverConfig, EndpointSettings, HostConfig, ImageOptions, LogConfig,
    Mount, TmpfsOptions, VolumeOptions,
};
use crate::refusal::{Answer, Refusal};

/// Docker's smallest memory limit: less does not start a process.
const MIN_MEMORY_BYTES: i64 = 6 << 20;
/// The interface's name in the container.
pub(crate) const INTERFACE_NAME: &str = "com.docker.network.endpoint.ifname";
/// Kernel parameters, separated by commas, in which `IFNAME` stands for the interface.
pub(crate) const INTERFACE_SYSCTLS: &str = "com.docker.network.endpoint.sysctls";

/// Fields of an endpoint that `inspect` shows. Clients send them back when they recreate a container, and Docker ignores them too.
const ENDPOINT_OUTPUT: [&str; 9] = [
    "DNSNames",
    "EndpointID",
    "Gateway",
    "GlobalIPv6Address",
    "GlobalIPv6PrefixLen",
    "IPAddress",
    "IPPrefixLen",
    "IPv6Gateway",
    "NetworkID",
];
/// Docker's log drivers that orch lacks.
const MISSING_LOG_DRIVERS: [&str; 3] = ["awslogs", "gcplogs", "splunk"];
/// Options of Docker's log drivers for files that orch has no use for.
const UNUSED_LOG_OPTIONS: [&str; 6] = ["compress", "env-regex", "labels-regex", "max-buffer-size", "mode", "tag"];

/// A setting without an effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Warning {
    /// The field of `HostConfig` that `inspect` must not show.
    pub(crate) discards: Option<&'static str>,
    pub(crate) text: String,
}

impl Warning {
    fn new(text: String) -> Self {
        Self { discards: None, text }
    }
}

/// A sentence for each field that the request does not know.
pub(crate) fn unknown(fields: &[String]) -> impl Iterator<Item = String> {
    let fields = fields.iter().filter(|name| !ENDPOINT_OUTPUT.iter().any(|known| known.eq_ignore_ascii_case(name)));
    fields.map(|name| notice::unknown_field(&name).into())
}

/// Refuses what orch cannot do, and returns what has no effect.
pub(super) fn judge(request: &CreateRequest) -> Answer<Vec<Warning>> {
    let CreateRequest {
        host_config,
        networking_config,
        // Carried out.
        hostname: _,
        domainname: _,
        user: _,
        exposed_ports: _,
        tty: _,
        open_stdin: _,
        stdin_once: _,
        env: _,
        cmd: _,
        healthcheck: _,
        shell: _,
        image: _,
        volumes: _,
        working_dir: _,
        entrypoint: _,
        network_disabled: _,
        mac_address: _,
        labels: _,
        stop_signal: _,
        stop_timeout: _,
        // Notes for clients, which Docker only stores too.
        attach_stdin: _,
        attach_stdout: _,
        attach_stderr: _,
        args_escaped: _,
        on_build: _,
    } = request;
    let mut warnings = of_host(host_config)?;
    warnings.extend(networking_config.endpoints_config.values().flat_map(of_endpoint).map(Warning::new));
    Ok(warnings)
}

fn of_host(host: &HostConfig) -> Answer<Vec<Warning>> {
    let HostConfig {
        // Carried out, but for some values.
        annotations,
        memory,
        cpu_shares,
        runtime,
        log_config,
        mounts,
        device_requests,
        // Refused.
        storage_opt,
        isolation,
        io_maximum_iops,
        io_maximum_bandwidth,
        // Without an effect.
        cgroup,
        cpu_count,
        cpu_percent,
        cpu_realtime_period,
        cpu_realtime_runtime,
        kernel_memory,
        kernel_memory_tcp,
        // Carried out by the client.
        container_id_file: _,
        // Carried out.
        auto_remove: _,
        binds: _,
        blkio_device_read_bps: _,
        blkio_device_read_iops: _,
        blkio_device_write_bps: _,
        blkio_device_write_iops: _,
        blkio_weight: _,
        blkio_weight_device: _,
        cap_add: _,
        cap_drop: _,
        cgroup_parent: _,
        cgroupns_mode: _,
        console_size: _,
        cpu_period: _,
        cpu_quota: _,
        cpuset_cpus: _,
        cpuset_mems: _,
        device_cgroup_rules: _,
        devices: _,
        dns: _,
        dns_options: _,
        dns_search: _,
        extra_hosts: _,
        group_add: _,
        init: _,
        ipc_mode: _,
        links: _,
        masked_paths: _,
        memory_reservation: _,
        memory_swap: _,
        memory_swappiness: _,
        nano_cpus: _,
        network_mode: _,
        oom_kill_disable: _,
        oom_score_adj: _,
        pid_mode: _,
        pids_limit: _,
        port_bindings: _,
        privileged: _,
        publish_all_ports: _,
        readonly_paths: _,
        readonly_rootfs: _,
        restart_policy: _,
        security_opt: _,
        shm_size: _,
        sysctls: _,
        tmpfs: _,
        ulimits: _,
        userns_mode: _,
        uts_mode: _,
        volume_driver: _,
        volumes_from: _,
    } = host;
    orch_spec::model::UnknownRuntime::check(runtime).map_err(|unknown| Refusal::invalid(unknown.to_string()))?;
    let refused = [
        (
            annotations.contains_key(""),
            "invalid Annotations: the empty string is not permitted as an annotation key".to_owned(),
        ),
        (*memory != 0 && *memory < MIN_MEMORY_BYTES, "Minimum memory limit allowed is 6MB".to_owned()),
        (*cpu_shares < 0, format!("invalid CPU shares ({cpu_shares}): value must be a positive integer")),
        (!storage_opt.is_empty(), "--storage-opt is not supported: orch does not limit a container's layer".to_owned()),
        (
            !matches!(isolation.as_str(), "" | "default"),
            format!("Invalid isolation: \"{isolation}\" - linux only supports 'default'"),
        ),
        (
            *io_maximum_iops != 0,
            "Invalid QoS settings: linux does not support configuration of maximum IOps".to_owned(),
        ),
        (
            *io_maximum_bandwidth != 0,
            "Invalid QoS settings: linux does not support configuration of maximum bandwidth".to_owned(),
        ),
    ];
    if let Some((_, message)) = refused.into_iter().find(|(applies, _)| *applies) {
        return Err(Refusal::invalid(message));
    }
    let without_effect = [
        ("Cgroup", !cgroup.is_empty(), "containers share no control groups"),
        ("CpuCount", *cpu_count != 0, "it is for Windows"),
        ("CpuPercent", *cpu_percent != 0, "it is for Windows"),
        ("CpuRealtimePeriod", *cpu_realtime_period != 0, "cgroup v2 has no real-time limits"),
        ("CpuRealtimeRuntime", *cpu_realtime_runtime != 0, "cgroup v2 has no real-time limits"),
        ("KernelMemory", *kernel_memory != 0, "the memory limit includes the kernel's memory"),
        ("KernelMemoryTCP", *kernel_memory_tcp != 0, "the memory limit includes the kernel's memory"),
    ];
    let warning = |(field, _, why)| Warning { discards: Some(field), text: format!("{field} has no effect: {why}") };
    let mut warnings: Vec<Warning> = without_effect.into_iter().filter(|(_, is_set, _)| *is_set).map(warning).collect();
    warnings.extend(of_log(log_config)?);
    mounts.iter().try_for_each(of_mount)?;
    for DeviceRequest { options, driver: _, count: _, device_ids: _, capabilities: _ } in device_requests {
        let text = "the options of a device request have no effect: the CDI file of a device defines them";
        warnings.extend((!options.is_empty()).then(|| Warning::new(text.to_owned())));
    }
    Ok(warnings)
}

pub(crate) fn of_log(LogConfig { kind, config }: &LogConfig) -> Answer<Vec<Warning>> {
    let logging = orch_spec::model::LoggingSpec { driver: Some(kind.clone()), options: config.clone() };
    if let Some(driver) = logging.log_driver().map_err(|error| Refusal::invalid(error.to_string()))? {
        let warning = |(option, why)| Warning::new(notice::log_option_without_effect(&option, &why).into());
        return Ok(driver.unused.into_iter().map(warning).collect());
    }
    if MISSING_LOG_DRIVERS.contains(&kind.as_str()) {
        let text = notice::log_driver_without_effect(&kind).into();
        return Ok(vec![Warning { discards: Some("LogConfig"), text }]);
    }
    if !matches!(kind.as_str(), "" | "json-file" | "local" | "none") {
        return Err(Refusal::invalid(format!("error looking up logging plugin {kind}: plugin \"{kind}\" not found")));
    }
    let driver = if kind.is_empty() { "json-file" } else { kind };
    let warning = |option: &String| match UNUSED_LOG_OPTIONS.contains(&option.as_str()) {
        true => Ok(Warning::new(notice::unknown_log_option(&option).into())),
        false => Err(Refusal::invalid(format!("unknown log opt '{option}' for {driver} log driver"))),
    };
    config
        .keys()
        .filter(|option| !matches!(option.as_str(), "max-size" | "max-file" | "env" | "labels"))
        .map(warning)
        .collect()
}

pub(crate) fn of_mount(mount: &Mount) -> Answer<()> {
    let Mount {
        kind,
        bind_options:
            BindOptions {
                propagation,
                non_recursive,
                create_mountpoint,
                read_only_non_recursive,
                read_only_force_recursive,
            },
        volume_options:
            VolumeOptions { no_copy, labels, driver_config: DriverConfig { name: driver, options }, subpath },
        tmpfs_options: TmpfsOptions { size_bytes, mode, options: of_tmpfs },
        image_options: ImageOptions { subpath: of_image },
        source: _,
        target: _,
        read_only: _,
        // On Linux every mount is consistent.
        consistency: _,
    } = mount;
    let invalid = |why: &str| Err(Refusal::invalid(format!("invalid mount config for type \"{kind}\": {why}")));
    let bind_flags = [non_recursive, create_mountpoint, read_only_non_recursive, read_only_force_recursive];
    let given = [
        ("bind", "BindOptions", !propagation.is_empty() || bind_flags.contains(&&true)),
        ("volume", "VolumeOptions", *no_copy || !(labels.is_empty() && options.is_empty() && subpath.is_empty())),
        ("tmpfs", "TmpfsOptions", *size_bytes != 0 || mode.is_some() || !of_tmpfs.is_empty()),
        ("image", "ImageOptions", !of_image.is_empty()),
    ];
    if let Some((_, field, _)) = given.iter().find(|(of, _, is_set)| *is_set && of != kind) {
        return invalid(&format!("field {field} must not be specified"));
    }
    if *read_only_non_recursive && *read_only_force_recursive {
        return invalid("ReadOnlyNonRecursive conflicts with ReadOnlyForceRecursive");
    }
    if [subpath, of_image].iter().any(|path| path.starts_with('/') || path.split('/').any(|part| part == "..")) {
        return invalid("subpath must be a relative path within the volume");
    }
    of_volume_driver(driver)
}

/// Refuses the driver of a plug-in.
pub(super) fn of_volume_driver(driver: &str) -> Answer<()> {
    match driver {
        "" | "local" => Ok(()),
        _ => Err(Refusal::not_found(format!("error looking up volume plugin {driver}: plugin \"{driver}\" not found"))),
    }
}

/// A sentence for each setting of an endpoint that has no effect.
pub(crate) fn of_endpoint(endpoint: &EndpointSettings) -> impl Iterator<Item = String> {
    let EndpointSettings { driver_opts, ipam_config: _, links: _, aliases: _, mac_address: _, gw_priority: _ } =
        endpoint;
    let unknown = driver_opts.keys().filter(|key| ![INTERFACE_NAME, INTERFACE_SYSCTLS].contains(&key.as_str()));
    unknown.map(|key| notice::unknown_endpoint_option(&key).into())
}
