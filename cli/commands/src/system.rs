//! `system …` and `explain`.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;

use anyhow::{Context, Result};
use orch_api::cluster::ClusterView;
use orch_api::docker::{DockerSocket, DockerTcp};
use orch_api::node::{Finding, Info, PruneRequest};
use orch_api::routes;
use orch_console::args::SystemCommand;
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_console::terminal::confirmed;
use orch_console::units::memory_size;
use orch_stack::client::reconnect::AGENT_RESTART_TIMEOUT;

use crate::volume::prune;

mod disk_use;
mod from_docker;

/// `explain`.
pub(crate) fn explain(code: &str) -> Result<Exit> {
    let Some(found) = orch_spec::code::Code::find(code) else {
        return Err(Failure::usage(format!("unknown error code: {code}")).hint("codes look like ORCH0107").into());
    };
    printer::line(&format!("{found}: {}", found.explanation().unwrap_or_default()));
    Ok(Exit::Done)
}

/// Cluster membership for `system info`; empty for a single host.
fn membership(view: &ClusterView) -> String {
    match (view.open, view.removed) {
        (false, _) => String::new(),
        (true, false) => format!("{} of cluster {}\n", view.role, view.id),
        (true, true) => {
            format!("removed from cluster {}; run `orch cluster leave` to use this host on its own\n", view.id)
        }
    }
}

/// CDI devices for `system info`; empty without any.
fn devices(info: &Info) -> String {
    let devices = info.cdi_devices.as_deref().unwrap_or_default();
    if devices.is_empty() { String::new() } else { format!("\ndevices: {}", devices.join(", ")) }
}

/// Storage, user namespace and limits without effect, for `system info`.
fn abilities(info: &Info) -> String {
    let who = if info.rootless { "an ordinary user" } else { "root of a user namespace" };
    let mut text = String::new();
    if !info.storage.is_empty() {
        text += &format!("\nstorage: {}", info.storage);
    }
    if let Some(count) = info.user_ids {
        text += &format!("\nruns as {who}, with {count} id{}", if count == 1 { "" } else { "s" });
    }
    for (limit, why) in &info.unenforced {
        text += &format!("\n{limit} has no effect: {why}");
    }
    text
}

/// Runs a `system` command.
pub(crate) async fn run(settings: &Settings, command: SystemCommand) -> Result<Exit> {
    match command {
        SystemCommand::Info { format } => info(settings, format == "json").await,
        SystemCommand::Df { each_volume, format } => {
            disk_use::show(settings, each_volume || settings.verbose, format == "json").await
        }
        SystemCommand::Prune { all, volumes, all_volumes, filter, all_nodes, force } => {
            let is_whole = filter.is_empty();
            let request = PruneRequest {
                containers: is_whole,
                images: true,
                all_images: all,
                volumes: volumes || all_volumes,
                all_volumes,
                build_cache: is_whole,
                former_logs: is_whole,
                all_that_matches: !is_whole,
                image_filters: filter,
                ..PruneRequest::default()
            };
            let began = std::time::Instant::now();
            let exit = remove_unused(settings, &request, all_nodes, force).await?;
            if request.volumes {
                orch_stack::trash::note_volumes(&connect(settings)?, began).await;
            }
            Ok(exit)
        }
        // This is for other hosts: the check of this host runs before the async runtime starts.
        SystemCommand::Doctor { format } => {
            let checks = connect(settings)?.call(&routes::DOCTOR, [], &()).await;
            let checks = checks
                .map_err(orch_stack::client::legacy::needs_newer_agent)
                .context("cannot check the host through its agent; run `orch system doctor` there")?;
            printer::message(&format!("checks of host {}", checks.hostname));
            print_findings(&checks.findings, &format)
        }
        SystemCommand::ImportDocker { socket, no_images, volume, projects } => {
            if settings.remote.is_some() {
                let text = "`system import-docker` reads Docker's files on the host that gets them, so it cannot use a context";
                let hint = "run it on that server, or add `--context default` for the Docker of this machine";
                return Err(Failure::usage(text).hint(hint).into());
            }
            let of_file = orch_stack::project::stack_file::volumes_of(settings, &projects);
            from_docker::import(
                settings.dialect,
                &connect(settings)?,
                &socket,
                !no_images,
                &projects,
                &volume,
                &of_file,
            )
            .await
        }
        SystemCommand::DialStdio => dial_stdio(settings).await,
        SystemCommand::DockerSocket { state, tcp, tls_ca, tls_cert, tls_key } => {
            let file = |file: Option<PathBuf>| std::path::absolute(file.unwrap_or_default());
            let tcp = match tcp {
                Some(address) => Some(DockerTcp {
                    address: address.to_string(),
                    ca: file(tls_ca)?,
                    certificate: file(tls_cert)?,
                    key: file(tls_key)?,
                }),
                None => None,
            };
            docker_socket(settings, state.as_deref(), tcp).await
        }
    }
}

async fn info(settings: &Settings, as_json: bool) -> Result<Exit> {
    let client = connect(settings)?;
    let info = client.call(&routes::INFO, [], &()).await?;
    if as_json {
        printer::json(&info)?;
    } else {
        let states: Vec<String> = info.containers.iter().map(|(state, n)| format!("{n} {state}")).collect();
        printer::line(&format!(
            "orch {}\nnode {} ({})\nkernel {} {}\ncgroup {}\n{} CPUs, {} of memory\nagent pid {}, data in {}\n{}containers: {}\nimages: {}{}{}",
            info.version,
            info.hostname,
            info.node,
            info.kernel,
            info.platform,
            info.cgroup,
            info.cpus,
            memory_size(info.memory),
            info.agent_pid,
            info.data_dir,
            membership(&client.call(&routes::CLUSTER, [], &()).await?),
            if states.is_empty() { "none".to_owned() } else { states.join(", ") },
            info.images,
            devices(&info),
            abilities(&info)
        ));
    }
    Ok(Exit::Done)
}

async fn remove_unused(settings: &Settings, request: &PruneRequest, all_nodes: bool, force: bool) -> Result<Exit> {
    let images = if request.all_images { "unused images" } else { "images without a name" };
    let volumes = match (request.volumes, request.all_volumes) {
        (true, true) => ", unused named and anonymous volumes",
        (true, false) => ", anonymous volumes",
        (false, _) => "",
    };
    let nodes = if all_nodes { " on all nodes" } else { "" };
    let (logs, matching) = match request.image_filters.as_slice() {
        [] => (", the logs of removed containers", String::new()),
        filters => ("", format!(", as far as they match {}", filters.join(" and "))),
    };
    let question = format!(
        "Remove {images}, the build cache{logs}{volumes} and stopped containers that belong to no stack{nodes}{matching}?"
    );
    if !force && request.all_volumes {
        prune::print_named(&connect(settings)?, all_nodes).await?;
    }
    if !force && !confirmed(settings.dialect, &question) {
        return printer::declined(settings.dialect, "answer y, or use -f");
    }
    let client = connect(settings)?;
    if all_nodes {
        return prune::everywhere(&client, request).await;
    }
    prune::here(&client, request).await?;
    Ok(Exit::Done)
}

/// Changes or shows the socket for Docker's clients.
async fn docker_socket(settings: &Settings, state: Option<&str>, tcp: Option<DockerTcp>) -> Result<Exit> {
    let client = connect(settings)?;
    let socket: DockerSocket = match state {
        Some(state) => {
            let wanted = DockerSocket { on: state == "on", tcp, ..DockerSocket::default() };
            client.call(&routes::SWITCH_DOCKER_SOCKET, [], &wanted).await?
        }
        None => client.call(&routes::DOCKER_SOCKET, [], &()).await?,
    };
    if socket.on {
        printer::line(&format!("export DOCKER_HOST=unix://{}", socket.path));
        if let Some(tcp) = socket.tcp {
            printer::message(&format!("clients with a certificate are also served at tcp://{}", tcp.address));
        }
    } else {
        printer::message("the Docker socket is off; `orch system docker-socket on` switches it on");
    }
    Ok(Exit::Done)
}

/// A client on another machine means the server's agent, and would take a new one of its user for that.
fn ensure_agent_of_server(settings: &Settings) -> Result<()> {
    let Err(error) = orch_console::connect::probe(&settings.socket) else { return Ok(()) };
    if orch_launch::folders::is_closed_default(&settings.run_dir) && orch_launch::folders::has_joined_since_login() {
        // A shared ssh connection keeps the groups of its login. sg(1) gives a member the group, and returns only if it is missing.
        let program = orch_notice::shell_word(&std::env::current_exe()?.to_string_lossy());
        let _ =
            std::process::Command::new("sg").args(["orch", "-c", &format!("exec {program} system dial-stdio")]).exec();
        let message = format!("this login is older than your membership of the group `orch`: {error}");
        return Err(Failure::new(Exit::Failed, message)
            .hint("log in again; `ssh -O exit HOST` ends a shared connection")
            .into());
    }
    if orch_launch::folders::passes_over_root_agent() {
        let hint = "run `sudo usermod -aG orch USER` there, or log in as root; to use an agent of your own, start it there first";
        return Err(Failure::new(Exit::Failed, "only members of the group `orch` may use root's agent on this host")
            .hint(hint)
            .into());
    }
    Ok(())
}

/// Forwards bytes in both directions until the agent closes the connection. The end of standard input ends only the request; the last
/// response may still be in transfer.
async fn dial_stdio(settings: &Settings) -> Result<Exit> {
    if settings.host.is_none() {
        ensure_agent_of_server(settings)?;
    }
    // An agent that changes its role or version is back in a moment. No other one must start meanwhile, and only root could start one.
    let deadline = std::time::Instant::now() + AGENT_RESTART_TIMEOUT;
    let may_return = || {
        orch_launch::folders::is_closed_default(&settings.run_dir)
            || orch_launch::data_lock::is_held(&settings.data_dir)
    };
    while settings.host.is_none()
        && orch_console::connect::probe(&settings.socket).is_err()
        && may_return()
        && std::time::Instant::now() < deadline
    {
        tokio::time::sleep(AGENT_RESTART_TIMEOUT / 600).await;
    }
    let endpoint = connect(settings)?.endpoint().clone();
    let (mut reader, mut writer) = tokio::io::split(endpoint.connect().await.context("connect to the agent")?);
    let up = async {
        tokio::io::copy(&mut tokio::io::stdin(), &mut writer).await?;
        tokio::io::AsyncWriteExt::shutdown(&mut writer).await
    };
    let down = async {
        let mut stdout = tokio::io::stdout();
        match tokio::io::copy(&mut reader, &mut stdout).await {
            // The agent has restarted. The client sees the end of the connection, and repeats its request or says so.
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {}
            copied => copied.map(drop)?,
        }
        tokio::io::AsyncWriteExt::flush(&mut stdout).await
    };
    tokio::pin!(up, down);
    tokio::select! {
        ended = &mut down => ended.context("forward the agent's response")?,
        ended = &mut up => {
            ended.context("forward the request")?;
            down.await.context("forward the agent's response")?;
        }
    }
    Ok(Exit::Done)
}

/// Checks the host without an agent, because it must also work when none starts.
pub(crate) fn doctor(settings: &Settings, findings: Vec<orch_launch::Finding>, format: &str) -> Result<Exit> {
    let view =
        |orch_launch::Finding { check, ok, found, remedy }| Finding { check: check.to_owned(), ok, found, remedy };
    let mut findings = Vec::from_iter(findings.into_iter().map(view));
    findings.extend(probed_paths(settings)?);
    print_findings(&findings, format)
}

/// The probes of this host's agent, if one runs. Without an agent they are left out, as no agent is started for them.
fn probed_paths(settings: &Settings) -> Result<Vec<Finding>> {
    if orch_console::connect::probe(&settings.socket).is_err() {
        return Ok(Vec::new());
    }

    let client = orch_api::client::Client::unix(&settings.socket).watched_by(&settings.watchdog);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut checks = match runtime.block_on(client.call(&routes::DOCTOR, [], &())) {
        Ok(checks) => checks,
        Err(orch_api::client::ClientError::Frozen(frozen)) => {
            let remedy = "restart it, as with `systemctl restart orch`".to_owned();
            return Ok(vec![Finding { check: "agent".to_owned(), ok: false, found: frozen.to_string(), remedy }]);
        }
        Err(_) => {
            printer::message("the agent has not probed the network paths: it is older, or does not answer");
            return Ok(Vec::new());
        }
    };
    checks.findings.retain(|finding| finding.check.starts_with(Finding::PATH_PREFIX));
    Ok(checks.findings)
}

fn print_findings(findings: &[Finding], format: &str) -> Result<Exit> {
    let bad = findings.iter().filter(|finding| !finding.ok).count();
    if format == "json" {
        for finding in findings {
            printer::json(finding)?;
        }
    } else {
        for Finding { check, ok, found, remedy } in findings {
            printer::line(&format!("{} {check}: {found}", if *ok { "ok  " } else { "FAIL" }));
            if !ok {
                printer::line(&format!("     {remedy}"));
            }
        }
    }
    if bad == 0 {
        return Ok(Exit::Done);
    }
    Err(Failure::new(Exit::Failed, format!("{bad} of {} checks failed", findings.len())).into())
}
