//! Commands that change containers and images and print their names.

use anyhow::Result;
use axum::http::Method;
use orch_api::client::escape;
use orch_console::args::{DockerCommand, DockerPrune, DockerStop};
use orch_console::dialect::Dialect;
use orch_console::exit::Exit;
use orch_console::printer;
use orch_console::terminal::confirmed;
use orch_notice::Notice;

use super::listing::size;
use super::{Engine, filters, is_missing, report};

/// Runs one of these commands for each name. As in Docker, a failure does not stop the others.
pub(super) async fn run(engine: &Engine, command: DockerCommand) -> Result<Exit> {
    let post = |action: &str| (Method::POST, format!("/{action}"));
    let (names, (method, action)) = match command {
        DockerCommand::Start(args) => (args.names, post("start")),
        DockerCommand::Stop(args) => stop("stop", args),
        DockerCommand::Restart(args) => stop("restart", args),
        DockerCommand::Kill { signal, names } => {
            (names, post(&format!("kill?signal={}", escape(signal.as_deref().unwrap_or("SIGKILL")))))
        }
        DockerCommand::Pause(args) => (args.names, post("pause")),
        DockerCommand::Unpause(args) => (args.names, post("unpause")),
        DockerCommand::Wait(args) => (args.names, post("wait")),
        DockerCommand::Rm { force, volumes, names } => {
            let query = if volumes { "&v=true" } else { "" };
            return remove(engine, "containers", (force, query), &names).await;
        }
        DockerCommand::Rmi { force, names } => {
            return each(&names, async |name| {
                let removed = match engine.json(Method::DELETE, &format!("/images/{name}?force={force}")).await {
                    Err(error) if force && is_missing(&error) => {
                        report(&error);
                        return Ok(());
                    }
                    removed => removed?,
                };
                for (what, name) in
                    removed.as_array().into_iter().flatten().filter_map(|line| line.as_object()).flatten()
                {
                    printer::line(&format!("{what}: {}", name.as_str().unwrap_or_default()));
                }
                Ok(())
            })
            .await;
        }
        DockerCommand::NetworkRm(args) => return remove(engine, "networks", (args.force, ""), &args.names).await,
        DockerCommand::VolumeRm(args) => return remove_volumes(engine, args.force, &args.names).await,
        _ => return Ok(Exit::Done),
    };
    each(&names, async |name| {
        let answer = engine.json(method.clone(), &format!("/containers/{}{action}", escape(name))).await?;
        printer::line(&answer["StatusCode"].as_i64().map_or_else(|| name.to_owned(), |code| code.to_string()));
        Ok(())
    })
    .await
}

/// Removes objects of a kind.
async fn remove(engine: &Engine, kind: &str, (force, more): (bool, &str), names: &[String]) -> Result<Exit> {
    each(names, async |name| {
        match engine.call(Method::DELETE, &format!("/{kind}/{}?force={force}{more}", escape(name))).await {
            // Scripts remove by force what may not exist.
            Err(error) if force && is_missing(&error) => drop((kind != "networks").then(|| report(&error))),
            result => drop(result.map(|_| printer::line(name))?),
        }
        Ok(())
    })
    .await
}

/// With `force`, a volume that only another node has counts as removed, as in Docker. Its data stays.
async fn remove_volumes(engine: &Engine, force: bool, names: &[String]) -> Result<Exit> {
    each(names, async |name| {
        let path = format!("/volumes/{}", escape(name));
        match engine.call(Method::DELETE, &path).await {
            Err(error) if force && is_missing(&error) => {
                printer::warnings(&engine.0.volume_elsewhere(name).await.map(Notice::relayed))
            }
            result => drop(result?),
        }
        printer::line(name);
        Ok(())
    })
    .await
}

/// `docker system prune`: each kind in turn.
pub(super) async fn prune_all(engine: &Engine, args: DockerPrune) -> Result<Exit> {
    // Volumes have no such filter; refused before anything is removed.
    if args.volumes && args.filter.iter().any(|filter| filter.starts_with("until=")) {
        return Err(orch_console::exit::Failure::new(
            Exit::Failed,
            "the filter `until` cannot be combined with --volumes",
        )
        .into());
    }
    if !args.force
        && !confirmed(
            Dialect::Docker,
            "Remove all stopped containers, and the networks, images and build cache that nothing uses?",
        )
    {
        return Ok(Exit::Done);
    }
    let mut total = 0;
    for kind in ["containers", "networks", "volumes", "images", "build"]
        .into_iter()
        .filter(|kind| args.volumes || *kind != "volumes")
    {
        let args = DockerPrune { kind: kind.to_owned(), all: args.all && kind != "volumes", ..args.clone() };
        total += prune_kind(engine, args).await?.unwrap_or(0);
    }
    print_total(total);
    Ok(Exit::Done)
}

fn print_total(bytes: u64) {
    printer::line(&format!("Total reclaimed space: {}", size(bytes, 4)));
}

/// `docker container|image|network|volume|builder prune`.
pub(super) async fn prune(engine: &Engine, args: DockerPrune) -> Result<Exit> {
    let kind = &args.kind;
    let what = if kind == "build" { "build cache" } else { kind };
    if !args.force && !confirmed(Dialect::Docker, &format!("Remove all {what} that nothing uses?")) {
        return Ok(Exit::Done);
    }
    prune_kind(engine, args).await?.into_iter().for_each(print_total);
    Ok(Exit::Done)
}

/// Prints what is removed. Returns its size, if the kind has one.
async fn prune_kind(engine: &Engine, args: DockerPrune) -> Result<Option<u64>> {
    let kind = &args.kind;
    let mut typed = args.filter;
    match kind.as_str() {
        "images" => typed.push(format!("dangling={}", !args.all)),
        "volumes" if args.all => typed.push("all=true".to_owned()),
        _ => {}
    }
    let limits = [
        ("reserved-space", args.reserved_space),
        ("max-used-space", args.max_used_space),
        ("min-free-space", args.min_free_space),
    ];
    let limits: Vec<String> =
        limits.iter().filter_map(|(name, bytes)| bytes.map(|bytes| format!("&{name}={bytes}"))).collect();
    let path = format!("/{kind}/prune?filters={}{}", filters(&typed)?, limits.concat());
    let answer = engine.json(Method::POST, &path).await?;
    let title = format!("{}{}", kind[..1].to_uppercase(), &kind[1..]);
    let removed = answer[format!("{title}Deleted")].as_array().map(Vec::as_slice).unwrap_or_default();
    if !removed.is_empty() {
        printer::line(&format!("Deleted {title}:"));
        for one in removed {
            match one.as_object() {
                Some(parts) => parts.iter().for_each(|(what, name)| {
                    printer::line(&format!("{}: {}", what.to_lowercase(), name.as_str().unwrap_or_default()));
                }),
                None => printer::line(one.as_str().unwrap_or_default()),
            }
        }
        printer::line("");
    }
    // orch adds this field to say what Docker would have removed.
    for warning in answer["Warnings"].as_array().into_iter().flatten().filter_map(serde_json::Value::as_str) {
        printer::say(Notice::relayed(warning));
    }
    Ok(answer["SpaceReclaimed"].as_u64())
}

fn stop(action: &str, args: DockerStop) -> (Vec<String>, (Method, String)) {
    let timeout = args.timeout.map(|seconds| format!("t={seconds}"));
    let signal = args.signal.map(|signal| format!("signal={}", escape(&signal)));
    let query = [timeout, signal].into_iter().flatten().collect::<Vec<_>>().join("&");
    (args.names, (Method::POST, format!("/{action}?{query}")))
}

async fn each(names: &[String], act: impl AsyncFn(&str) -> Result<()>) -> Result<Exit> {
    let mut exit = Exit::Done;
    for name in names {
        if name.is_empty() {
            exit = report(&anyhow::anyhow!("a name cannot be empty"));
        } else if let Err(error) = act(name).await {
            exit = report(&error);
        }
    }
    Ok(exit)
}
