//! `cluster backup` and `cluster restore`. Encryption happens here, so that no agent gets a passphrase.

use std::io::{IsTerminal, Read, Write};
use std::path::Path;

use anyhow::{Context, Result};
use bytes::Bytes;
use orch_api::backup::{BackupSchedule, BackupsView, RestoreQuery, Restored};
use orch_api::client::Client;
use orch_api::cluster::ClusterView;
use orch_api::query::{ContainerListQuery, HolderQuery};
use orch_api::routes;
use orch_cluster_backup::age::{self, Lock, PrivateKey, PublicKey, Unlock};
use orch_cluster_backup::summary::{Reservation, Summary};
use orch_console::args::{ClusterBackup, ClusterRestore};
use orch_console::cells::{ago, timestamp};
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::settings::Settings;
use orch_console::{output_file, printer, terminal};
use orch_launch::Daemon;
use orch_notice as notice;

use super::{parse_duration, wait_for_membership};

/// How long a restore waits for the list of the present stacks.
const STACKS_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);
/// Longest passphrase, bytes; longer input is another file.
const MAX_PASSPHRASE_BYTES: u64 = 4 << 10;
/// Size of the parts in which a backup is sent to the agent, bytes.
const UPLOAD_PART_BYTES: usize = 1 << 20;

fn is_stdio(path: &Path) -> bool {
    path == Path::new("-")
}

/// Writes the state of the cluster to a file.
pub(super) async fn backup(settings: &Settings, args: &ClusterBackup, daemon: Daemon) -> Result<()> {
    if let Some(every) = &args.every {
        return schedule(settings, args, every).await;
    }
    let Some(output) = args.output.as_deref() else { return show(settings, args).await };
    let to_stdout = is_stdio(output);
    if to_stdout && std::io::stdout().is_terminal() {
        return Err(Failure::usage("a backup is not text").hint("use -o FILE, or redirect the output").into());
    }
    let whole = |path: &Path| std::path::absolute(path).ok();
    if args.new_key.as_deref().is_some_and(|key| whole(key) == whole(output)) {
        return Err(Failure::usage("the backup would replace its own key").into());
    }
    let key = public_key(args)?;
    let passphrase = match key {
        Some(_) => String::new(),
        None => passphrase(args.passphrase_file.as_deref(), true)?,
    };
    let content = download(&connect(settings)?).await?;
    let about = (daemon.read_backup)(&content)?;
    let file = age::encrypt(&content, key.map_or(Lock::Passphrase(&passphrase), Lock::Key));
    if to_stdout {
        let mut stdout = std::io::stdout().lock();
        stdout.write_all(&file).and_then(|()| stdout.flush()).context("write the backup")?;
    } else {
        output_file::write(output, &file).with_context(|| format!("write {}", output.display()))?;
    }
    if !settings.quiet {
        let stacks = about.stacks.len();
        let index = about.index;
        printer::message(&format!(
            "backed up cluster {} at index {index}: {stacks} stacks, {} bytes",
            about.cluster,
            file.len()
        ));
    }
    Ok(())
}

/// Shows the scheduled backups, and where the latest ones are.
async fn show(settings: &Settings, args: &ClusterBackup) -> Result<()> {
    if args.passphrase_file.is_some() || args.public_key.is_some() || args.new_key.is_some() {
        return Err(Failure::usage("a backup needs a file").hint("use -o FILE, or `-o -` for standard output").into());
    }
    let view = connect(settings)?.call(&routes::CLUSTER, [], &()).await?;
    let Some(backups) = view.backups else {
        let hint = "-o FILE writes one now, --every TIME has the managers write them";
        return Err(Failure::new(Exit::Failed, "no backups are scheduled").hint(hint).into());
    };
    printer::line(&describe(&backups));
    for made in backups.made.iter().rev() {
        printer::line(&format!("{}  {}  {}", timestamp(Some(made.at)), made.node, made.path));
    }
    Ok(())
}

/// The key that encrypts, which may be a new one; `None` for a passphrase.
fn public_key(args: &ClusterBackup) -> Result<Option<PublicKey>> {
    if let Some(path) = &args.new_key {
        if path.exists() {
            return Err(Failure::usage(format!("{} exists already", path.display())).into());
        }
        let key = PrivateKey::generate();
        output_file::write(path, key.to_file().as_bytes()).with_context(|| format!("write {}", path.display()))?;
        let public = key.public();
        printer::message(&format!("keep {} away from the cluster: only it opens the backups", path.display()));
        return Ok(Some(public));
    }
    let Some(text) = &args.public_key else { return Ok(None) };
    let invalid = |_| Failure::usage(format!("invalid public key: {text}")).hint("a public key begins with `age1`");
    Ok(Some(text.parse().map_err(invalid)?))
}

/// Starts or ends the backups at an interval.
async fn schedule(settings: &Settings, args: &ClusterBackup, every: &str) -> Result<()> {
    let every = parse_duration(every)?;
    let client = connect(settings)?;
    if every == 0 {
        client.call(&routes::END_BACKUPS, [], &()).await?;
        printer::message("the managers write no more backups; the present ones stay");
        return Ok(());
    }
    let Some(folder) = &args.folder else {
        return Err(Failure::usage("--every needs the folder for the backups").into());
    };
    // The folder of another host has no relation to this one's working folder.
    let folder = if settings.remote.is_none() { std::path::absolute(folder)? } else { folder.clone() };
    let Some(public_key) = public_key(args)? else {
        return Err(Failure::usage("--every needs a public key, because no passphrase is stored")
            .hint("--new-key FILE creates a key pair; `orch cluster restore --key FILE` uses it")
            .into());
    };
    let folder = folder.to_string_lossy().into_owned();
    let schedule = BackupSchedule { every, keep: args.keep, folder, public_key: public_key.to_string() };
    let view = client.call(&routes::SCHEDULE_BACKUPS, [], &schedule).await?;
    printer::message(&format!("made the first backup; {}", describe(&view)));
    Ok(())
}

/// The schedule and its last result, for people.
pub(super) fn describe(view: &BackupsView) -> String {
    let BackupSchedule { every, keep, folder, .. } = &view.schedule;
    let every = match every {
        seconds if seconds % 86_400 == 0 => format!("{} d", seconds / 86_400),
        seconds if seconds % 3600 == 0 => format!("{} h", seconds / 3600),
        seconds => format!("{} min", seconds / 60),
    };
    let last = view.last_at.map_or_else(|| "none yet".to_owned(), |last| format!("last {}", ago(Some(last))));
    let failed = if view.error.is_empty() { String::new() } else { format!("; FAILED: {}", view.error) };
    format!("backups every {every} to {folder}, {keep} are kept, {last}{failed}")
}

async fn download(client: &Client) -> Result<Vec<u8>> {
    let mut stream = client.call(&routes::BACKUP, [], &()).await?;
    let mut content = Vec::new();
    while let Some(part) = stream.next().await? {
        content.extend_from_slice(&part);
    }
    Ok(content)
}

/// The passphrase from a file, standard input or the terminal; a new one is asked for twice.
fn passphrase(file: Option<&Path>, is_new: bool) -> Result<String> {
    let text = match file {
        Some(path) => {
            let mut text = String::new();
            let read = if is_stdio(path) {
                std::io::stdin().lock().take(MAX_PASSPHRASE_BYTES).read_to_string(&mut text)
            } else {
                std::fs::File::open(path).and_then(|file| file.take(MAX_PASSPHRASE_BYTES).read_to_string(&mut text))
            };
            read.with_context(|| format!("read the passphrase from {}", path.display()))?;
            text.trim_end_matches(['\r', '\n']).to_owned()
        }
        None if !std::io::stdin().is_terminal() => {
            return Err(Failure::usage("cannot ask for the passphrase without a terminal")
                .hint("use --passphrase-file FILE, or `-` for standard input")
                .into());
        }
        None => {
            let first = ask("passphrase: ")?;
            if is_new && ask("the same again: ")? != first {
                return Err(Failure::new(Exit::Failed, "the passphrases differ").into());
            }
            first
        }
    };
    if text.is_empty() { Err(Failure::usage("the passphrase is empty").into()) } else { Ok(text) }
}

fn ask(prompt: &str) -> Result<String, Failure> {
    let mut stderr = std::io::stderr().lock();
    let _ = write!(stderr, "{prompt}").and_then(|()| stderr.flush());
    let typed = terminal::read_hidden();
    let _ = writeln!(stderr);
    typed.ok_or_else(|| Failure::new(Exit::Code(130), "cancelled"))
}

/// A backup has the addresses of containers without a stack, but not the containers. Those that this host had may be gone.
async fn release_addresses_of_lost_containers(client: &Client, backup: &Summary, restored: &Restored) -> Result<()> {
    let containers = client.call(&routes::CONTAINERS, [], &ContainerListQuery { all: true }).await?;
    for Reservation { network, holder, node } in &backup.reservations {
        let was_here = !backup.is_of_cluster || node.as_ref().is_none_or(|node| *node == restored.node);
        if was_here && !containers.iter().any(|container| container.id == *holder) {
            client.call(&routes::RELEASE_ADDRESS, [network.as_str()], &HolderQuery { holder: holder.clone() }).await?;
        }
    }
    Ok(())
}

/// Starts this host with the state of a backup.
pub(super) async fn restore(settings: &Settings, args: &ClusterRestore, daemon: Daemon) -> Result<()> {
    let (content, backup) = decrypt(args, daemon)?;
    let client = connect(settings)?;
    let present = client.call(&routes::CLUSTER, [], &()).await?;
    let volumes = volumes_with_data(&client, &backup).await?;
    let volumes: Vec<&str> = volumes.iter().map(String::as_str).collect();
    // The stacks cannot be read without a quorum.
    let stacks = tokio::time::timeout(STACKS_TIMEOUT, client.call(&routes::STACKS, [], &())).await;
    let stacks: Vec<String> = stacks.into_iter().flatten().flatten().map(|stack| stack.name).collect();
    for effect in super::forecast::effects(&backup, &present, &stacks, &volumes) {
        if settings.dry_run { printer::line(&effect) } else { printer::say(notice::effect_of_restore(&effect)) }
    }
    if settings.dry_run {
        if !args.force && (present.open || !stacks.is_empty()) {
            printer::line("it needs --force, because this host has a cluster or stacks");
        }
        return Ok(());
    }
    let query = RestoreQuery {
        advertise: args.advertise_addr.clone().unwrap_or_default(),
        listen: args.listen_addr.clone().unwrap_or_default(),
        force: args.force,
        volumes: volumes.join(","),
    };
    let restored = upload(&client, Bytes::from(content), &query).await?;
    let is_up = |view: &ClusterView| {
        view.id == restored.cluster && view.node == restored.node && (!view.open || view.leader == restored.node)
    };
    if !wait_for_membership(&client, is_up).await {
        let message = format!("cluster {} is restored, but its agent has not restarted yet", restored.cluster);
        return Err(Failure::new(Exit::Failed, message).hint("check the agent's log").into());
    }
    if let Err(error) = release_addresses_of_lost_containers(&client, &backup, &restored).await {
        printer::say(notice::addresses_maybe_held(&error));
    }
    report(&restored);
    Ok(())
}

async fn upload(client: &Client, content: Bytes, query: &RestoreQuery) -> Result<Restored> {
    let parts = (0..content.len()).step_by(UPLOAD_PART_BYTES);
    let parts: Vec<_> =
        parts.map(|from| Ok(content.slice(from..content.len().min(from + UPLOAD_PART_BYTES)))).collect();
    Ok(client.upload(routes::RESTORE_BACKUP.with([], query), futures_util::stream::iter(parts)).await?)
}

/// The volumes of a backup whose data this host has.
async fn volumes_with_data(client: &Client, backup: &Summary) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for volume in client.call(&routes::NODE_VOLUMES, [], &()).await? {
        let Some(recorded) = backup.volumes.get(&volume.name) else { continue };
        // A folder is data if it has a live stamp, or if the backup knows of no data either.
        let expects_data = backup.is_of_cluster || recorded.has_data;
        if volume.live().is_some() || !expects_data {
            names.push(volume.name);
        }
    }
    Ok(names)
}

fn decrypt(args: &ClusterRestore, daemon: Daemon) -> Result<(Vec<u8>, Summary)> {
    let name = args.file.display();
    let file = if is_stdio(&args.file) {
        age::read(std::io::stdin().lock())
    } else {
        std::fs::File::open(&args.file).and_then(age::read)
    };
    let file = file.with_context(|| format!("read {name}"))?;
    let content = match &args.key {
        Some(path) => {
            let text = std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
            let key: PrivateKey =
                text.parse().map_err(|_| Failure::usage(format!("{} has no private key", path.display())))?;
            age::decrypt(&file, Unlock::Key(&key))
        }
        None => age::decrypt(&file, Unlock::Passphrase(&passphrase(args.passphrase_file.as_deref(), false)?)),
    };
    let refused = |why: &dyn std::fmt::Display| Failure::new(Exit::Failed, format!("cannot restore {name}: {why}"));
    let content = content.map_err(|error| {
        let hint = match error {
            age::AgeError::NeedsKey => "give the private key with --key FILE",
            age::AgeError::NeedsPassphrase => "leave --key out",
            age::AgeError::WrongPassphrase => "a file with a damaged beginning looks the same",
            _ => return refused(&error),
        };
        refused(&error).hint(hint)
    })?;
    // Checked before the agent is asked, which may have to be started.
    let backup = (daemon.read_backup)(&content).map_err(|error| refused(&error))?;
    Ok((content, backup))
}

fn report(restored: &Restored) {
    let changed = timestamp(Some(restored.changed_at));
    printer::message(&format!("restored cluster {} as it was at {changed}", restored.cluster));
    for why in &restored.held_schedules {
        printer::say(notice::work_held_after_restore(why));
    }
    for stack in &restored.lasting {
        printer::say(notice::restored_stack_does_not_expire(&stack));
    }
    if restored.address.is_empty() {
        for name in &restored.empty {
            printer::say(notice::restored_volume_empty(&name));
        }
        for volume in &restored.waiting {
            printer::say(notice::restored_volume_without_data(&volume.name));
        }
        return;
    }
    printer::message(&format!("this node {} is its only manager at {}", restored.node, restored.address));
    if !restored.others.is_empty() {
        printer::message(&format!("down until they return: {}", restored.others.join(", ")));
    }
    if !restored.found.is_empty() {
        printer::message(&format!("volumes found on this host: {}", restored.found.join(", ")));
    }
    for volume in &restored.waiting {
        let name = &volume.name;
        let node = &volume.node;
        printer::message(&format!(
            "services with volume {name} wait for {node}, which has its data, or for a node with a newer copy"
        ));
    }
    printer::message("to add hosts, run `orch cluster token` here and follow its output");
}
