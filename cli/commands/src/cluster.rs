//! `cluster …`.

pub(crate) mod authority;
mod backup;
mod encryption;
mod forecast;
mod quorum;
mod rebalance;

use std::io::Read;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use orch_api::client::Client;
use orch_api::cluster::{
    ClientCertificate, ClientRequest, ClientView, ClusterView, InitRequest, JoinRequest, Joined, LeaveRequest,
    PeerView, TokenRequest,
};
use orch_api::control::NodeRole;
use orch_api::query::RoleQuery;
use orch_api::routes;
use orch_api::snapshot::{SnapshotQuery, SnapshotView};
use orch_api::status::ProblemView;
use orch_console::args::{ClientCommand, ClusterCommand, ClusterInit, ClusterJoin, ClusterToken};
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_notice as notice;
use orch_spec::role::Role;
use orch_stack::client::{each, legacy, versions};

/// Time for this host's agent to restart as a member and connect to a manager.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(30);
const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs a `cluster` command.
pub(crate) async fn run(settings: &Settings, command: ClusterCommand, daemon: orch_launch::Daemon) -> Result<Exit> {
    match command {
        ClusterCommand::Init(args) => init(settings, args).await?,
        ClusterCommand::Join(args) => join(settings, args).await?,
        ClusterCommand::Leave { force } => leave(settings, force).await?,
        ClusterCommand::Recover(args) => quorum::recover(settings, args).await?,
        ClusterCommand::Token(args) => token(settings, args).await?,
        ClusterCommand::Backup(args) => backup::backup(settings, &args, daemon).await?,
        ClusterCommand::Restore(args) => backup::restore(settings, &args, daemon).await?,
        ClusterCommand::Info { format } => info(settings, &format).await?,
        ClusterCommand::Ls(list) => ls(settings, &list.format).await?,
        ClusterCommand::Encryption { change, list } => encryption::run(settings, change.as_deref(), &list).await?,
        ClusterCommand::Ca(args) => authority::run(settings, args).await?,
        ClusterCommand::Rebalance { max } => return rebalance::run(settings, max).await,
        ClusterCommand::Upgrade(_) => unreachable!("it needs other hosts, and is dispatched apart"),
        ClusterCommand::Client(command) => return clients(settings, command).await,
    }
    Ok(Exit::Done)
}

async fn ls(settings: &Settings, format: &str) -> Result<()> {
    let view = connect(settings)?.call(&routes::CLUSTER, [], &()).await?;
    let peers = if view.members.is_empty() { view.managers } else { view.members };
    let cells = |peer: &PeerView| {
        let leads = if peer.node == view.leader { "leader" } else { "" };
        vec![peer.node.clone(), peer.role.to_string(), peer.address.clone(), leads.to_owned()]
    };
    let format = Format::parse(format)?;
    let titles = ["NODE", "ROLE", "ADDRESS", "LEADER"];
    printer::listing(&format, settings.quiet, &peers, &titles, cells, |peer| peer.node.clone())?;
    Ok(())
}

/// Parses a number of seconds, or a duration of whole seconds such as `15m` or `7d`; 0 = unlimited.
pub(crate) fn parse_duration(text: &str) -> Result<u64, Failure> {
    let duration = text.parse::<orch_spec::model::Duration>().ok().filter(|duration| duration.as_nanos() >= 0);
    let whole = duration.map(|duration| duration.to_std()).filter(|duration| duration.subsec_nanos() == 0);
    let value = text.parse().ok().or(whole.map(|duration| duration.as_secs()));
    value.ok_or_else(|| Failure::usage(format!("invalid duration: {text}")).hint("use for example 90s, 15m, 24h or 7d"))
}

async fn init(settings: &Settings, args: ClusterInit) -> Result<()> {
    let client = connect(settings)?;
    let request = InitRequest {
        advertise: args.advertise_addr.unwrap_or_default(),
        listen: args.listen_addr.unwrap_or_default(),
        certificate_life: args.cert_expiry.as_deref().map(parse_duration).transpose()?.unwrap_or(0),
        encryption: args.encryption.map(|word| word == "on"),
    };
    if request.encryption == Some(true) {
        legacy::require_agent_with(&client, "encryption").await?;
    }
    let view = client.call(&routes::INIT_CLUSTER, [], &request).await?;
    printer::message(&format!(
        "cluster {} initialized; this node {} is its manager at {}",
        view.id, view.node, view.address
    ));
    encryption::describe_new(&view, request.encryption.is_none());
    let token = TokenRequest { role: Role::Worker, rotate: false, life: None, once: false };
    let token = client.call(&routes::CREATE_TOKEN, [], &token).await?;
    printer::message("to add a worker, run this on the other host within 24 hours:");
    printer::line(&format!("orch cluster join --token {} {}", token.token, view.address));
    printer::message("to add a manager, run `orch cluster token manager` here and follow its output");
    Ok(())
}

async fn join(settings: &Settings, args: ClusterJoin) -> Result<()> {
    let token = args.token.unwrap_or_default();
    let token = if token == "-" {
        let mut text = String::new();
        std::io::stdin().take(4096).read_to_string(&mut text).context("read the token from standard input")?;
        text.trim().to_owned()
    } else {
        token
    };
    let mut managers = args.managers.into_iter();
    let request = JoinRequest {
        token,
        manager: managers.next().unwrap_or_default(),
        others: managers.collect(),
        advertise: args.advertise_addr.unwrap_or_default(),
        listen: args.listen_addr.unwrap_or_default(),
    };
    let client = connect(settings)?;
    let joined = client.call(&routes::JOIN_CLUSTER, [], &request).await?;
    printer::warnings(&joined.warnings);
    let is_there = |view: &ClusterView| {
        view.id == joined.cluster && view.connected && (joined.role == NodeRole::Worker || !view.leader.is_empty())
    };
    let is_connected = wait_for_membership(&client, is_there).await;
    if joined.was_member {
        return reconnected(&joined, is_connected);
    }
    if !is_connected {
        let message = format!("node {} has joined, but is not connected to a manager yet", joined.node);
        return Err(Failure::new(Exit::Failed, message)
            .hint("it keeps trying; `orch cluster info` shows its state, and the agent's log the reason")
            .into());
    }
    if joined.role != NodeRole::Worker {
        wait_until_listed(&client, &joined.node).await;
    }
    printer::message(&format!("this host joined cluster {} as {} {}", joined.cluster, joined.role, joined.node));
    Ok(())
}

/// The result of `join` on a node that was a member already.
fn reconnected(joined: &Joined, is_connected: bool) -> Result<()> {
    if !is_connected {
        let message = "the managers at these addresses have no leader yet: most managers must reach each other";
        return Err(Failure::new(Exit::Failed, message)
            .hint("repeat it with the addresses of all other managers: `orch cluster join ADDRESS…`")
            .into());
    }
    printer::message(&format!("this host is connected to the managers of cluster {}", joined.cluster));
    Ok(())
}

/// Waits until the agent, which restarts meanwhile, reports the expected membership.
pub(crate) async fn wait_for_membership(client: &Client, expected: impl Fn(&ClusterView) -> bool) -> bool {
    let until = Instant::now() + MEMBERSHIP_TIMEOUT;
    while Instant::now() < until {
        // The old process may still answer with the old state.
        tokio::time::sleep(MEMBERSHIP_POLL_INTERVAL).await;
        if client.call(&routes::CLUSTER, [], &()).await.is_ok_and(|view| expected(&view)) {
            return true;
        }
    }
    false
}

/// Waits until the log has the first report of a new manager's node. Before that, a command cannot label or drain it.
async fn wait_until_listed(client: &Client, node: &str) {
    let until = Instant::now() + MEMBERSHIP_TIMEOUT;
    while Instant::now() < until {
        let nodes = client.call(&routes::NODES, [], &()).await.unwrap_or_default();
        if nodes.iter().any(|listed| listed.id == node) {
            return;
        }
        tokio::time::sleep(MEMBERSHIP_POLL_INTERVAL).await;
    }
}

async fn leave(settings: &Settings, force: bool) -> Result<()> {
    let client = connect(settings)?;
    let before = client.call(&routes::CLUSTER, [], &()).await?;
    let is_last = before.members.len() == 1;
    // The first release has no snapshots, and the request to leave reports all other errors.
    let snapshots = if force && is_last {
        client.call(&routes::SNAPSHOTS, [], &SnapshotQuery::default()).await.unwrap_or_default()
    } else {
        Vec::new()
    };
    client.call(&routes::LEAVE_CLUSTER, [], &LeaveRequest { force }).await?;
    warn_of_lost_settings(&snapshots);
    if !wait_for_membership(&client, |view| view.id != before.id && !view.open).await {
        let message = format!("this host left cluster {}, but its agent has not restarted yet", before.id);
        return Err(Failure::new(Exit::Failed, message).hint("check the agent's log").into());
    }
    printer::message(&format!("this host left cluster {}", before.id));
    Ok(())
}

/// The settings in snapshots go with the state of the cluster. The host keeps only the files of their volumes.
fn warn_of_lost_settings(snapshots: &[SnapshotView]) {
    for SnapshotView { stack, name, .. } in snapshots.iter().filter(|it| it.volumes.is_empty()) {
        printer::say(notice::snapshot_gone_with_cluster(&stack, &name));
    }
    if snapshots.iter().any(|it| !it.volumes.is_empty()) {
        printer::say(notice::snapshots_lose_settings());
    }
}

async fn token(settings: &Settings, args: ClusterToken) -> Result<()> {
    let client = connect(settings)?;
    let role: Role = args.role.parse().map_err(|e: orch_spec::role::UnknownRole| Failure::usage(e.to_string()))?;
    if args.revoke {
        client.call(&routes::REVOKE_TOKENS, [], &RoleQuery { role }).await?;
        printer::message(&format!("all {role} join tokens are revoked"));
        return Ok(());
    }
    let request = TokenRequest { role, rotate: args.rotate, life: Some(parse_duration(&args.ttl)?), once: args.once };
    let made = client.call(&routes::CREATE_TOKEN, [], &request).await?;
    if settings.quiet {
        printer::line(&made.token);
    } else {
        let manager = made.managers.first().cloned().unwrap_or_default();
        printer::line(&format!("orch cluster join --token {} {manager}", made.token));
    }
    Ok(())
}

async fn info(settings: &Settings, format: &str) -> Result<()> {
    let view = connect(settings)?.call(&routes::CLUSTER, [], &()).await?;
    if format == "json" {
        return printer::json(&view);
    }
    if !view.open {
        printer::line(&format!("cluster {}: single host", view.id));
        if let Some(backups) = &view.backups {
            printer::line(&backup::describe(backups));
        }
        printer::message("run `orch cluster init` to add other hosts");
        return Ok(());
    }
    let managers: Vec<&str> = view.managers.iter().map(|manager| manager.address.as_str()).collect();
    let leader = if view.leader.is_empty() { "unknown" } else { &view.leader };
    let (votes, advice) = view.quorum.as_ref().map(quorum::describe).unwrap_or_default();
    printer::line(&format!(
        "cluster {}\nnode {} ({}) at {}{}\nleader {leader}\nmanagers {}{}{votes}\nauthority sha256:{}",
        view.id,
        view.node,
        view.role,
        view.address,
        match (view.removed, view.connected) {
            (true, _) => ", removed from the cluster",
            (false, false) => ", not connected to a manager",
            (false, true) => "",
        },
        managers.join(", "),
        // Unknown on a worker.
        if view.voters.is_empty() { String::new() } else { format!("; {} voters", view.voters.len()) },
        view.authority
    ));
    for line in &versions::lines(&view) {
        printer::line(line);
    }
    if let Some(former) = &view.former_authority {
        printer::line(&format!(
            "former authority sha256:{}, still used by {} nodes and {} clients",
            former.authority,
            former.nodes.len(),
            former.clients.len()
        ));
    }
    if !advice.is_empty() && !view.removed {
        printer::message(&advice);
    }
    if let Some(backups) = &view.backups {
        printer::line(&backup::describe(backups));
    }
    if view.removed {
        printer::message(
            "its containers keep running unmanaged; run `orch cluster leave` to remove them and to be able to join again",
        );
    }
    Ok(())
}

async fn clients(settings: &Settings, command: ClientCommand) -> Result<Exit> {
    let client = connect(settings)?;
    match command {
        ClientCommand::Create { name, role, stacks, ttl, out } => {
            let role = role.parse().map_err(|e: orch_spec::role::UnknownRole| Failure::usage(e.to_string()))?;
            let life = match parse_duration(&ttl)? {
                0 => return Err(Failure::usage("a client certificate cannot be valid without limit").into()),
                life => Some(life),
            };
            let folder = out.unwrap_or_else(|| PathBuf::from(&name));
            let request = ClientRequest { name, role, life, stacks: stacks.into_iter().collect() };
            let made = client.call(&routes::CREATE_CLIENT, [], &request).await?;
            write(&folder, &made).with_context(|| format!("write the certificate to {}", folder.display()))?;
            printer::line(&made.name);
            let manager = made.managers.first().cloned().unwrap_or_default();
            printer::message(&format!("use it with ORCH_CERT_PATH={} orch --host tcp://{manager} …", folder.display()));
        }
        ClientCommand::Ls(list) => {
            let views = client.call(&routes::CLIENTS, [], &()).await?;
            let cells = |view: &ClientView| {
                let stacks: Vec<&str> = view.stacks.iter().map(String::as_str).collect();
                let stacks = if stacks.is_empty() { "all".to_owned() } else { stacks.join(", ") };
                vec![view.name.clone(), view.role.to_string(), stacks, format_time(view.expires_at)]
            };
            let format = Format::parse(&list.format)?;
            let titles = ["NAME", "ROLE", "STACKS", "EXPIRES"];
            printer::listing(&format, settings.quiet, &views, &titles, cells, |view| view.name.clone())?;
        }
        ClientCommand::Rm { names } => {
            let views = client.call(&routes::CLIENTS, [], &()).await?;
            let names: Vec<String> = names.iter().flat_map(|name| matching_certificates(&views, name)).collect();
            let before = backup_problems(&client).await;
            let exit = each::each(settings, &names, async |name| {
                client.call(&routes::REVOKE_CLIENT, [name], &()).await?;
                printer::line(name);
                Ok(())
            })
            .await;
            // A schedule stops when the client that has chosen its repository is gone.
            let mut new = backup_problems(&client).await;
            new.retain(|it| !before.iter().any(|known| known.stack == it.stack && known.hint == it.hint));
            printer::warnings(&Vec::from_iter(
                new.into_iter().map(|problem| notice::backups_in_trouble(&problem.message)),
            ));
            return exit;
        }
    }
    Ok(Exit::Done)
}

/// The problems of backups. An older agent reports none.
async fn backup_problems(client: &Client) -> Vec<ProblemView> {
    let mut problems = client.call(&routes::PROBLEMS, [], &()).await.unwrap_or_default();
    problems.retain(|it| it.kind == "backup");
    problems
}

/// The certificate with this name, or all certificates of this client (`alice` has `alice.177c19ed`).
fn matching_certificates(views: &[ClientView], name: &str) -> Vec<String> {
    let of_client = |view: &&ClientView| view.name.rsplit_once('.').is_some_and(|(client, _)| client == name);
    let is_one = views.iter().any(|view| view.name == name);
    let all: Vec<String> = views.iter().filter(of_client).map(|view| view.name.clone()).collect();
    if is_one || all.is_empty() { vec![name.to_owned()] } else { all }
}

fn format_time(ms: u64) -> String {
    let seconds = i64::try_from(ms / 1000).unwrap_or(i64::MAX);
    jiff::Timestamp::from_second(seconds).map_or_else(|_| "never".to_owned(), |time| time.to_string())
}

/// Writes the certificates and the key; only the owner can read the key.
fn write(folder: &Path, made: &ClientCertificate) -> std::io::Result<()> {
    orch_console::output_file::check(folder)?;
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    for (name, text, mode) in
        [("ca.pem", &made.ca, 0o644), ("cert.pem", &made.cert, 0o644), ("key.pem", &made.key, 0o600)]
    {
        orch_console::output_file::write(&folder.join(name), text.as_bytes())?;
        std::fs::set_permissions(folder.join(name), std::fs::Permissions::from_mode(mode))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_numbers_with_a_unit() {
        for (text, expected) in
            [("90", 90), ("90s", 90), ("15m", 900), ("24h", 86_400), ("7d", 604_800), ("1h30m", 5400), ("0", 0)]
        {
            assert_eq!(parse_duration(text).ok(), Some(expected), "{text}");
        }
        for text in ["", "h", "500ms", "-1h", "99999999999999999999d"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }
}
