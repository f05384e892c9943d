//! `container run`: converts the options to a service, creates its container and runs the session.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use orch_api::client::{Client, ClientError};
use orch_api::error::ErrorCode;
use orch_api::node::{ContainerRequest, Created};
use orch_api::stream::Kind;
use orch_api::{routes, unenforced};
use orch_console::args::{ContainerRun, name_and_command};
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::settings::Settings;
use orch_console::{mac_ports, notation, printer};
use orch_notice as notice;
use orch_spec::model::{HealthTest, Healthcheck, LinkSpec, MountSource, NamespaceMode, NetworkMode, ServiceSpec};
use orch_stack::image::transfer::provision::Images;
use orch_stack::process::one_off;
use orch_stack::process::session::{self, SessionOptions};
use orch_stack::project::stack_file;
use serde_json::{Value, json};

use super::{gpus, networks};

/// `container create`.
pub(super) async fn create(settings: &Settings, args: ContainerRun) -> Result<Exit> {
    make(settings, ContainerRun { detach: true, ..args }, false).await
}

/// `container run`.
pub(super) async fn run(settings: &Settings, args: ContainerRun) -> Result<Exit> {
    if settings.dialect.is_docker() && args.detach && !args.attach.is_empty() {
        return Err(Failure::usage("--attach and --detach cannot be combined").hint("omit one of them").into());
    }
    make(settings, args, true).await
}

async fn make(settings: &Settings, mut args: ContainerRun, start: bool) -> Result<Exit> {
    for text in &mut args.network {
        *text = networks::with_name(settings, text).await?;
    }
    // Docker's `run` keeps all other exit codes for the container.
    let refused = |error| if start && settings.dialect.is_docker() { with_exit_125(error) } else { error };
    let mut spec = service(&args, &settings.typed_env_files).map_err(refused)?;
    // A released agent would run the container without the runtime.
    spec.check_runtime().map_err(|runtime| Failure::new(Exit::Code(125), runtime.to_string()))?;
    if args.tty && args.interactive && !args.detach && !std::io::stdin().is_terminal() {
        let message = "-t with -i needs a terminal, but standard input is not one";
        return Err(Failure::usage(message).hint("omit -t, or run the command in a terminal").into());
    }
    if args.rm && args.restart.as_deref().is_some_and(|policy| policy != "no") {
        let message = "--rm and --restart cannot be combined";
        return Err(refused(Failure::usage(message).hint("omit one of them").into()));
    }
    if start {
        mac_ports::check_published(settings, &spec.ports).map_err(|taken| with_exit_125(taken.into()))?;
    }
    spec.stdin_open = args.interactive;
    orch_console::proxies::add_to(&mut spec.environment);
    let client = connect(settings)?;
    if settings.dialect.is_docker() {
        check_bind_sources(&client, &spec).await?;
        if let Some(name) = args.name.as_ref().filter(|name| name.len() == 1) {
            printer::say(notice::short_container_name(&name));
        }
    }
    if !args.link.is_empty() && spec.network_mode == NetworkMode::Bridge && settings.dialect.is_docker() {
        let api = orch_docker_socket::DockerApi::new(client.clone());
        let name = args.name.as_deref().unwrap_or_default();
        api.add_links(name, &args.link, &mut spec).await.map_err(|why| Failure::new(Exit::Code(125), why))?;
    }
    let images = Images::of([("", &spec)], args.pull.as_deref(), args.quiet_pull);
    // Docker keeps a container that has not started, and scripts then remove it.
    let keep_failed = !args.rm && settings.dialect.is_docker();
    let starts_later = start && args.detach && keep_failed;
    let request = ContainerRequest {
        options: options(&args)?,
        name: args.name.clone().unwrap_or_default(),
        spec,
        auto_remove: args.rm,
        start: start && !starts_later,
        size: if args.tty { session::window() } else { None },
        attach_stdin: args.interactive && !args.detach,
        keep_stdin: false,
        publish_all: args.publish_all,
        keep_failed,
    };
    let id_file = args.cidfile.as_deref().map(IdFile::new).transpose()?;
    printer::warnings(&unenforced::warnings(&client, unenforced::limits_of(&request.spec)).await);
    if args.detach {
        let make = async || client.call(&routes::CREATE_CONTAINER, [], &request).await;
        let made: Created = images.provide(settings, &client, make).await.map_err(run_failure)?;
        if let Some(file) = id_file {
            file.write(&made.id)?;
        }
        printer::line(&made.id);
        if starts_later {
            client.call(&routes::START_CONTAINER, [&made.id], &()).await.map_err(|error| run_failure(error.into()))?;
        }
        return Ok(Exit::Done);
    }
    let begin = async || client.call(&routes::RUN_CONTAINER, [], &request).await;
    let connection = match images.provide(settings, &client, begin).await {
        Ok(connection) => connection,
        Err(error) => {
            if let (Some(file), Some(id)) = (id_file, kept_container(&error)) {
                file.write(id)?;
            }
            return Err(run_failure(error));
        }
    };
    let hidden = hidden_streams(&args);
    let options = SessionOptions {
        stdin: args.interactive,
        tty: args.tty,
        signals: args.sig_proxy,
        detach_keys: if args.rm { "" } else { &args.detach_keys },
        hidden: &hidden,
    };
    let started = |made: &Created| match id_file {
        Some(file) => file.write(&made.id),
        None => Ok(()),
    };
    Ok(session::run_started(connection, &options, started).await.map_err(run_failure)?.exit())
}

/// Docker refuses a `--mount` with a missing source when it creates the container, and not only at the start.
async fn check_bind_sources(client: &Client, spec: &ServiceSpec) -> Result<(), Failure> {
    let mut paths = Vec::new();
    for mount in &spec.volumes {
        if let MountSource::Bind { path, create_host_path: false, .. } = &mount.source {
            paths.push(path.clone());
        }
    }
    if paths.is_empty() {
        return Ok(());
    }
    // An older agent cannot answer; the start checks the paths again.
    let missing = client.call(&routes::MISSING_PATHS, [], &paths).await.unwrap_or_default();
    let Some(path) = missing.first() else { return Ok(()) };
    let text = format!("invalid mount config for type \"bind\": bind source path does not exist: {path}");
    Err(Failure::new(Exit::Code(125), text).hint("create it, or use `-v`, which creates a folder"))
}

/// The ID of a container that has failed to start, if the node has kept it.
fn kept_container(error: &anyhow::Error) -> Option<&str> {
    match error.downcast_ref() {
        Some(ClientError::Refused(detail)) if detail.code != ErrorCode::ImageMissing => {
            detail.subjects.first().map(String::as_str)
        }
        _ => None,
    }
}

fn with_exit_125(error: anyhow::Error) -> anyhow::Error {
    match error.downcast::<Failure>() {
        Ok(failure) => Failure { exit: Exit::Code(125), ..failure }.into(),
        Err(other) => Failure::new(Exit::Code(125), format!("{other:#}")).into(),
    }
}

/// The streams that `-a` leaves out. A terminal has only one stream, which is always shown.
fn hidden_streams(args: &ContainerRun) -> Vec<Kind> {
    if args.tty || args.attach.is_empty() {
        return Vec::new();
    }
    let mut hidden = Vec::new();
    for (name, kind) in [("stdout", Kind::Stdout), ("stderr", Kind::Stderr)] {
        if !args.attach.iter().any(|attached| attached.eq_ignore_ascii_case(name)) {
            hidden.push(kind);
        }
    }
    hidden
}

/// The file of `--cidfile`; removed again if no container was created.
struct IdFile {
    path: PathBuf,
    file: File,
    kept: bool,
}

impl IdFile {
    /// Creates the file before the container, so that no container is created without it.
    fn new(path: &Path) -> Result<Self> {
        let shown = path.display();
        let file = orch_console::output_file::check(path).and_then(|()| File::create_new(path)).map_err(|e| match e
            .kind()
        {
            std::io::ErrorKind::AlreadyExists => {
                Failure::new(Exit::Code(125), format!("--cidfile {shown} already exists"))
                    .hint("its container may still exist; remove the file, or use another name")
            }
            _ => Failure::new(Exit::Code(125), format!("cannot create --cidfile {shown}: {e}")),
        })?;
        Ok(Self { path: path.to_owned(), file, kept: false })
    }

    fn write(mut self, id: &str) -> Result<()> {
        self.kept = true;
        self.file.write_all(id.as_bytes()).with_context(|| format!("write {}", self.path.display()))
    }
}

impl Drop for IdFile {
    fn drop(&mut self) {
        if !self.kept {
            // An empty file does no harm.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// As with Docker, a container that cannot be started gives exit code 125, unless the node reports 126 or 127.
fn run_failure(error: anyhow::Error) -> anyhow::Error {
    match error.downcast::<ClientError>() {
        Ok(ClientError::Refused(mut detail)) => {
            detail.exit_code = detail.exit_code.or(Some(125));
            ClientError::Refused(detail).into()
        }
        Ok(other) => other.into(),
        Err(other) => match other.downcast::<Failure>() {
            Ok(failure) if failure.exit == Exit::Failed => Failure { exit: Exit::Code(125), ..failure }.into(),
            Ok(failure) => failure.into(),
            Err(other) => other,
        },
    }
}

/// Converts the options to a service, so that containers of stacks and of `run` are created in the same way.
fn service(args: &ContainerRun, env_files: &[String]) -> Result<ServiceSpec> {
    let (image, command) = name_and_command(&args.words);
    let mut keys = serde_json::Map::from_iter([("image".to_owned(), image.into())]);
    list_options(args, &mut keys);
    scalar_options(args, &mut keys);
    structured_options(args, env_files, &mut keys)?;
    let mut spec = stack_file::service(&Value::Object(keys))?;
    spec.platform.clone_from(&args.platform);
    spec.use_api_socket = args.use_api_socket;
    if !command.is_empty() {
        spec.command = Some(command.to_vec());
    }
    if let Some(entrypoint) = &args.entrypoint {
        spec.entrypoint = Some(if entrypoint.is_empty() { Vec::new() } else { vec![entrypoint.clone()] });
    }
    for text in &args.mount {
        let typed = mount(text)?;
        let own = spec.volumes.iter_mut().find(|own| own.target == typed.target()).map(|own| &mut own.source);
        if let Some(MountSource::Volume { labels, .. }) = own {
            *labels = typed.volume_labels;
        }
    }
    spec.healthcheck = healthcheck(args)?.or(spec.healthcheck);
    spec.pid = namespace("pid", args.pid.as_deref(), spec.pid)?;
    spec.ipc = namespace("ipc", args.ipc.as_deref(), spec.ipc)?;
    networks::join(args, &mut spec)?;
    spec.links.extend(args.link.iter().map(|link| {
        let (target, alias) = link.split_once(':').unwrap_or((link, link));
        LinkSpec { target: target.to_owned(), alias: alias.to_owned() }
    }));
    Ok(spec)
}

/// Repeatable options.
fn list_options(args: &ContainerRun, keys: &mut serde_json::Map<String, Value>) {
    let lists: [(&str, &Vec<String>); 17] = [
        ("tmpfs", &args.tmpfs),
        ("ports", &args.publish),
        ("expose", &args.expose),
        ("group_add", &args.group_add),
        ("cap_add", &args.cap_add),
        ("cap_drop", &args.cap_drop),
        ("security_opt", &args.security_opt),
        ("devices", &args.device),
        ("device_cgroup_rules", &args.device_cgroup_rule),
        ("sysctls", &args.sysctl),
        ("extra_hosts", &args.add_host),
        ("dns", &args.dns),
        ("dns_search", &args.dns_search),
        ("dns_opt", &args.dns_option),
        ("annotations", &args.annotation),
        ("environment", &args.env.iter().map(|e| one_off::variable(e).unwrap_or_else(|| e.clone())).collect()),
        ("volumes_from", &args.volumes_from.iter().map(|name| format!("container:{name}")).collect()),
    ];
    for (key, list) in lists {
        if !list.is_empty() {
            keys.insert(key.to_owned(), list.clone().into());
        }
    }
}

/// Options with one word or number, and flags.
fn scalar_options(args: &ContainerRun, keys: &mut serde_json::Map<String, Value>) {
    let texts = [
        ("hostname", &args.hostname),
        ("domainname", &args.domainname),
        ("mac_address", &args.mac_address),
        ("user", &args.user),
        ("working_dir", &args.workdir),
        ("cpus", &args.cpus),
        ("cpuset", &args.cpuset_cpus),
        ("mem_limit", &args.memory),
        ("memswap_limit", &args.memory_swap),
        ("mem_reservation", &args.memory_reservation),
        ("cgroup_parent", &args.cgroup_parent),
        ("shm_size", &args.shm_size),
        ("restart", &args.restart),
        ("stop_signal", &args.stop_signal),
        ("uts", &args.uts),
        ("cgroup", &args.cgroupns),
        ("userns_mode", &args.userns),
        ("runtime", &args.runtime),
    ];
    let text = texts.into_iter().filter_map(|(key, text)| Some((key, Value::from(text.clone()?))));
    let numbers = [
        ("pids_limit", args.pids_limit),
        ("oom_score_adj", args.oom_score_adj),
        ("mem_swappiness", args.memory_swappiness.filter(|percent| *percent != -1)),
        ("cpu_quota", args.cpu_quota),
        ("cpu_period", args.cpu_period.and_then(|n| i64::try_from(n).ok())),
        ("cpu_shares", args.cpu_shares.and_then(|n| i64::try_from(n).ok())),
    ];
    let number = numbers.into_iter().filter_map(|(key, number)| Some((key, Value::from(number?))));
    let switches = [
        ("read_only", args.read_only),
        ("privileged", args.privileged),
        ("init", args.init),
        ("tty", args.tty),
        ("oom_kill_disable", args.oom_kill_disable),
    ];
    let on = switches.into_iter().filter(|(_, on)| *on).map(|(key, _)| (key, Value::from(true)));
    keys.extend(text.chain(number).chain(on).map(|(key, value)| (key.to_owned(), value)));
}

/// Options with another form in a stack file.
fn structured_options(
    args: &ContainerRun,
    env_files: &[String],
    keys: &mut serde_json::Map<String, Value>,
) -> Result<()> {
    let mut put = |key: &str, value: Value| drop(keys.insert(key.to_owned(), value));
    let labels = labels(args)?;
    if !labels.is_empty() {
        put("labels", labels.into());
    }
    let mut mounts: Vec<Value> = args.volume.iter().map(|text| at_home(text).into()).collect();
    for text in &args.mount {
        mounts.push(mount(text)?.keys);
    }
    if !mounts.is_empty() {
        put("volumes", mounts.into());
    }
    if !env_files.is_empty() {
        // As with Docker, every line is used literally.
        let raw = env_files.iter().map(|path| json!({"path": at_home(path), "format": "raw"}));
        put("env_file", raw.collect());
    }
    if let Some(seconds) = args.stop_timeout {
        put("stop_grace_period", format!("{seconds}s").into());
    }
    if !args.ulimit.is_empty() {
        put("ulimits", json!(notation::ulimits(&args.ulimit)?));
    }
    if !args.log_opt.is_empty() || args.log_driver.is_some() {
        let options: BTreeMap<String, String> = notation::labels(&args.log_opt);
        let mut logging = json!({"options": options});
        if let Some(driver) = &args.log_driver {
            logging["driver"] = json!(driver);
        }
        put("logging", logging);
    }
    if let Some(gpus) = &args.gpus {
        put("gpus", json!([gpus::request(gpus)?]));
    }
    let block = block_io(args)?;
    if !block.is_empty() {
        put("blkio_config", block.into());
    }
    Ok(())
}

/// The limits of block devices, as the keys of `blkio_config`.
fn block_io(args: &ContainerRun) -> Result<serde_json::Map<String, Value>, Failure> {
    let mut block = serde_json::Map::from_iter(args.blkio_weight.map(|weight| ("weight".to_owned(), weight.into())));
    for (key, field, typed) in [
        ("weight_device", "weight", &args.blkio_weight_device),
        ("device_read_bps", "rate", &args.device_read_bps),
        ("device_write_bps", "rate", &args.device_write_bps),
        ("device_read_iops", "rate", &args.device_read_iops),
        ("device_write_iops", "rate", &args.device_write_iops),
    ] {
        if !typed.is_empty() {
            let limits = typed.iter().map(|text| device_limit(field, text));
            block.insert(key.to_owned(), limits.collect::<Result<_, _>>()?);
        }
    }
    Ok(block)
}

/// Converts `PATH:VALUE`; `field` is the key of the value.
fn device_limit(field: &str, text: &str) -> Result<Value, Failure> {
    let Some((path, value)) = text.split_once(':') else {
        return Err(Failure::usage(format!("invalid limit of a device {text}")).hint("use for example /dev/sda:10mb"));
    };
    let value = match value.parse::<u64>() {
        Ok(number) => json!(number),
        Err(_) => json!(value),
    };
    Ok(json!({"path": path, field: value}))
}

/// Labels of `--label-file`, whose lines are used literally as by Docker, followed by those of `--label`.
fn labels(args: &ContainerRun) -> Result<Vec<String>> {
    let mut labels = Vec::new();
    for path in &args.label_file {
        let text = std::fs::read_to_string(path).with_context(|| format!("read the label file {path}"))?;
        let lines = text.lines().map(str::trim_start);
        labels.extend(lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned));
    }
    labels.extend(args.label.iter().cloned());
    Ok(labels)
}

/// Converts `--mount` to the long form of a stack file.
fn mount(text: &str) -> Result<Mount, Failure> {
    let invalid = |why: String| {
        Failure::usage(format!("--mount {text}: {why}"))
            .hint("use for example type=bind,source=/srv,target=/data,readonly or type=volume,source=data,target=/data")
    };
    let mut mount = json!({"type": "volume"});
    let mut volume_options = Vec::new();
    let mut volume_labels = Vec::new();
    for field in &notation::fields(text) {
        let (key, value) = field.split_once('=').map_or((field.as_str(), None), |(key, value)| (key, Some(value)));
        let needed = || value.map(Value::from).ok_or_else(|| invalid(format!("`{key}` needs a value")));
        let on = || match value {
            None | Some("true" | "1") => Ok(true),
            Some("false" | "0") => Ok(false),
            Some(other) => Err(invalid(format!("`{key}={other}`: use true or false"))),
        };
        match key {
            "type" => mount["type"] = needed()?,
            "source" | "src" => mount["source"] = needed()?,
            "target" | "dst" | "destination" => mount["target"] = needed()?,
            "readonly" | "ro" => mount["read_only"] = on()?.into(),
            "bind-propagation" => mount["bind"]["propagation"] = needed()?,
            "bind-recursive" => mount["bind"]["recursive"] = needed()?,
            "volume-nocopy" => mount["volume"]["nocopy"] = on()?.into(),
            "volume-subpath" => mount["volume"]["subpath"] = needed()?,
            "volume-opt" => volume_options.extend(needed()?.as_str().map(str::to_owned)),
            "volume-label" => volume_labels.extend(needed()?.as_str().map(str::to_owned)),
            "volume-driver" if value == Some("local") => {}
            "volume-driver" => return Err(invalid("only the volume driver `local` is supported".to_owned())),
            "image-subpath" => mount["image"]["subpath"] = needed()?,
            // On Linux every mount is consistent.
            "consistency" => {}
            "tmpfs-size" => mount["tmpfs"]["size"] = needed()?,
            "tmpfs-mode" => mount["tmpfs"]["mode"] = needed()?,
            _ => return Err(invalid(format!("unknown option `{key}`"))),
        }
    }
    if mount["target"].is_null() {
        return Err(invalid("`target` is missing".to_owned()));
    }
    if mount["type"] == "bind" {
        // As with Docker, a missing source is an error, unlike with `-v`.
        mount["bind"]["create_host_path"] = false.into();
    }
    if mount["type"] != "volume" && !(volume_options.is_empty() && volume_labels.is_empty()) {
        return Err(invalid("`volume-opt` and `volume-label` need `type=volume`".to_owned()));
    }
    Ok(Mount {
        keys: mount,
        volume_options: notation::labels(&volume_options),
        volume_labels: notation::labels(&volume_labels),
    })
}

/// A value of `--mount`.
#[derive(Debug)]
struct Mount {
    /// As in a stack file.
    keys: Value,
    volume_options: BTreeMap<String, String>,
    volume_labels: BTreeMap<String, String>,
}

impl Mount {
    /// The target in the normal form that the service has.
    fn target(&self) -> String {
        let written = Path::new(self.keys["target"].as_str().unwrap_or_default());
        written.components().collect::<PathBuf>().to_string_lossy().into_owned()
    }
}

/// The settings that stack files do not have.
fn options(args: &ContainerRun) -> Result<orch_spec::task::StandaloneOptions, Failure> {
    let mounts: Vec<Mount> = args.mount.iter().map(|text| mount(text)).collect::<Result<_, _>>()?;
    let with_options = mounts.into_iter().filter(|mount| !mount.volume_options.is_empty());
    Ok(orch_spec::task::StandaloneOptions {
        cpuset_mems: args.cpuset_mems.clone(),
        volume_options: with_options.map(|mount| (mount.target(), mount.volume_options)).collect(),
        ..Default::default()
    })
}

/// The health check options; `None` if none is given.
fn healthcheck(args: &ContainerRun) -> Result<Option<Healthcheck>, Failure> {
    let duration = |option: &str, text: &Option<String>| -> Result<Option<orch_spec::model::Duration>, Failure> {
        let Some(text) = text else { return Ok(None) };
        let invalid =
            |_| Failure::usage(format!("--{option}: invalid duration {text}")).hint("use for example 1m30s or 500ms");
        text.parse().map(Some).map_err(invalid)
    };
    let test = match (&args.health_cmd, args.no_healthcheck) {
        (_, true) => HealthTest::Disabled,
        (Some(command), _) => HealthTest::Shell(command.clone()),
        (None, _) => HealthTest::Inherit,
    };
    let check = Healthcheck {
        test,
        interval: duration("health-interval", &args.health_interval)?,
        timeout: duration("health-timeout", &args.health_timeout)?,
        retries: args.health_retries,
        start_period: duration("health-start-period", &args.health_start_period)?,
        start_interval: duration("health-start-interval", &args.health_start_interval)?,
    };
    if check == Healthcheck::default() { Ok(None) } else { Ok(Some(check)) }
}

fn namespace(option: &str, text: Option<&str>, default: NamespaceMode) -> Result<NamespaceMode, Failure> {
    Ok(match text {
        None => default,
        Some("private" | "") => NamespaceMode::Private,
        Some("host") => NamespaceMode::Host,
        Some("none") if option == "ipc" => NamespaceMode::None,
        Some("shareable") if option == "ipc" => NamespaceMode::Shareable,
        Some(other) => match other.strip_prefix("container:").filter(|name| !name.is_empty()) {
            Some(id) => NamespaceMode::Container(id.to_owned()),
            None => {
                let more = if option == "ipc" { ", none, shareable" } else { "" };
                return Err(Failure::usage(format!("--{option}: unknown mode {other}"))
                    .hint(format!("use private, host{more} or container:NAME")));
            }
        },
    })
}

/// A path with the home folder for its `~`, which the shell leaves after a `=`.
fn at_home(text: &str) -> String {
    match (text.strip_prefix('~').filter(|rest| rest.starts_with(['/', ':'])), std::env::var("HOME")) {
        (Some(rest), Ok(home)) => home + rest,
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_option_is_parsed_as_by_docker() {
        let bind = mount("type=bind,src=/a,dst=/b,readonly,bind-propagation=rshared").unwrap();
        let expected = json!({"type": "bind", "source": "/a", "target": "/b", "read_only": true,
            "bind": {"propagation": "rshared", "create_host_path": false}});
        assert_eq!(bind.keys, expected);
        let volume = mount("source=v,target=/b,ro=false,volume-nocopy").unwrap();
        let expected =
            json!({"type": "volume", "source": "v", "target": "/b", "read_only": false, "volume": {"nocopy": true}});
        assert_eq!(volume.keys, expected);
        let nfs = mount("dst=/b/,volume-opt=type=nfs,\"volume-opt=o=addr=nas,rw\"").unwrap();
        assert_eq!(
            (nfs.target().as_str(), json!(nfs.volume_options)),
            ("/b", json!({"type": "nfs", "o": "addr=nas,rw"}))
        );
        for wrong in ["type=bind,source=/a", "target", "target=/b,color=red", "target=/b,readonly=maybe"] {
            assert!(mount(wrong).is_err(), "{wrong}");
        }
    }
}
