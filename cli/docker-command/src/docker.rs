//! The word `docker`: a link of this name to the executable runs Docker's commands, where no client of Docker is installed.
//!
//! What scripts read comes from Docker's API, whose translation runs in this process, so neither the socket nor a server is needed
//! ([`show`], [`list`], [`act`]). Everything else becomes a command of orch, which takes Docker's options: [`words`] has the table.

mod act;
mod buildx_and_context;
mod completion;
mod list;
mod listing;
mod show;
#[cfg(test)]
mod tests;
mod usage;
mod words;

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::Result;
use axum::body::{Body, to_bytes};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Request, Response};
use clap::{CommandFactory, FromArgMatches};
use orch_api::client::{Client, escape};
use orch_api::control::NetworkConnect;
use orch_console::args::{Docker, DockerCommand, InspectFormat};
use orch_console::connect::connect;
use orch_console::deletion::{self, Confirmation};
use orch_console::dialect::Dialect;
use orch_console::exit::{Exit, Failure};
use orch_console::settings::Settings;
use orch_console::{grammar, printer};
use orch_docker_socket::DockerApi;
use serde_json::{Value, json};

pub(crate) use self::listing::time;

pub use completion::grammar as completion_grammar;
pub use orch_docker_socket::name_matches;

/// Docker's exit code of an invalid command line.
const USAGE: Exit = Dialect::Docker.usage_exit();
/// A listing of thousands of containers takes a few MiB.
const MAX_ANSWER_BYTES: usize = 256 << 20;

/// Whether the executable was called by this name.
pub fn is_called() -> bool {
    Dialect::of_executable() == Dialect::Docker
}

/// Runs a command line of Docker. `run_orch` runs one of orch. `warn_of_edits` gets the containers that are about to read their files again.
pub fn main(
    run_orch: impl FnOnce(Vec<OsString>, Dialect) -> ExitCode,
    warn_of_edits: impl AsyncFnOnce(&Settings, &Client, &[String]),
) -> ExitCode {
    let typed: Vec<String> = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()).collect();
    let parsed = match parse(&typed) {
        Ok(parsed) => parsed,
        Err(error) => {
            if let Some(failure) = orch_console::unsupported::explain(&error, &typed) {
                report(&failure.into());
                return USAGE.into();
            }
            let is_usage = error.use_stderr();
            // clap knows that help goes to stdout and errors to stderr.
            let _ = error.print();
            return if is_usage { USAGE.into() } else { Exit::Done.into() };
        }
    };
    if parsed.version {
        printer::line(&format!(
            "Docker version {}, build orch-{}",
            orch_docker_socket::DOCKER_VERSION,
            env!("CARGO_PKG_VERSION")
        ));
        return Exit::Done.into();
    }
    parsed.config.into_iter().for_each(orch_console::docker_target::set_config_folder);
    let target = match orch_console::docker_target::Target::find(parsed.host.as_deref(), parsed.context.as_deref()) {
        Ok(target) => target.words(),
        Err(error) => return report(&error.into()).into(),
    };
    if let Some(DockerCommand::Other(words)) = &parsed.command
        && let Some(exit) = buildx_and_context::answer(words)
    {
        return exit.into();
    }

    match parsed.command {
        None => {
            let _ = Docker::command().print_help();
            Exit::Done.into()
        }
        Some(DockerCommand::Other(words)) => match words::of_orch(&words) {
            Ok(own) => {
                // clap names the executable by this in its help.
                let (name, dialect) = match words.first().is_some_and(|word| word == "compose") {
                    true => ("docker compose", Dialect::ComposePlugin),
                    false => ("docker", Dialect::Docker),
                };
                let arguments = [name.to_owned()].into_iter().chain(target).chain(own);
                run_orch(arguments.map(OsString::from).collect(), dialect)
            }
            Err(error) => report(&error.into()).into(),
        },
        Some(command) => match run(target, command, warn_of_edits) {
            Ok(exit) => exit.into(),
            Err(error) => report(&error).into(),
        },
    }
}

fn parse(typed: &[String]) -> Result<Docker, clap::Error> {
    let mut arguments: Vec<OsString> = words::short(typed).into_iter().map(OsString::from).collect();
    let matches = loop {
        match Docker::command().args_override_self(true).try_get_matches_from(&arguments) {
            Ok(matches) => break matches,
            Err(error) => arguments = grammar::rewritten(&arguments, &error).ok_or(error)?,
        }
    };
    Docker::from_arg_matches(&matches)
}

/// Prints an error as Docker's client does.
fn report(error: &anyhow::Error) -> Exit {
    match error.downcast_ref::<Refused>() {
        Some(refused) => {
            printer::message(&format!("Error response from daemon: {}", refused.message));
            Exit::Failed
        }
        None => printer::failure(error, false, Dialect::Docker),
    }
}

/// `None` = the command deletes no data.
fn confirmation(command: &DockerCommand) -> Option<Confirmation> {
    match command {
        DockerCommand::VolumeRm(args) => {
            Some(Confirmation::Question(format!("Delete volume {}", args.names.join(", "))))
        }
        DockerCommand::Rm { volumes: true, names, .. } => {
            Some(Confirmation::Question(format!("Delete the anonymous volumes of container {}", names.join(", "))))
        }
        DockerCommand::Prune(_) => Some(Confirmation::Own),
        _ => None,
    }
}

/// The containers that a command may make read their files again.
fn reloaded(command: &DockerCommand) -> &[String] {
    match command {
        DockerCommand::Start(args) => &args.names,
        DockerCommand::Restart(args) => &args.names,
        DockerCommand::Kill { signal: Some(signal), names } if orch_spec::signal::may_reload(signal) => names,
        _ => &[],
    }
}

fn run(
    target: Vec<String>,
    command: DockerCommand,
    warn_of_edits: impl AsyncFnOnce(&Settings, &Client, &[String]),
) -> Result<Exit> {
    let arguments = ["orch".to_owned()].into_iter().chain(target).chain(["version".to_owned()]);
    let settings =
        Settings::new(&grammar::parse(arguments)?.global, Dialect::Docker, orch_console::settings::Reach::Host)?;
    // Docker names no context for a change, and scripts read its messages.
    deletion::confirm(&settings, false, || confirmation(&command))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        let client = connect(&settings)?;
        warn_of_edits(&settings, &client, reloaded(&command)).await;
        let engine = Engine::new(client);
        match command {
            DockerCommand::Ps(args) => list::containers(&engine, args).await,
            DockerCommand::Images(args) => list::images(&engine, args).await,
            DockerCommand::Networks(args) => list::networks(&engine, args).await,
            DockerCommand::Volumes(args) => list::volumes(&engine, args).await,
            DockerCommand::History { list, human, image } => list::history(&engine, list, human, &image).await,
            DockerCommand::Search { list, limit, term } => list::search(&engine, list, limit, &term).await,
            DockerCommand::Inspect { format, kind, size, names } => {
                show::inspect(&engine, format.as_deref(), kind.as_deref(), size, &names).await
            }
            DockerCommand::Info { format } => show::info(&engine, format.as_deref()).await,
            DockerCommand::Version { format } => show::version(&engine, format.as_deref()).await,
            DockerCommand::Events { since, until, filter, format } => {
                show::events(&engine, [since, until], &filter, format.as_deref()).await
            }
            DockerCommand::Port { container, port } => show::port(&engine, &container, port.as_deref()).await,
            DockerCommand::Top { container, options } => show::top(&engine, &container, &options).await,
            DockerCommand::Df { verbose, format } => usage::show(&engine, verbose, format.as_deref()).await,
            DockerCommand::Manifest { name } => {
                printer::json_pretty(&manifest(&connect(&settings)?, name).await?).map(|()| Exit::Done)
            }
            DockerCommand::Prune(args)
                if args.kind != "build"
                    && args.reserved_space.or(args.max_used_space).or(args.min_free_space).is_some() =>
            {
                Err(Failure::new(USAGE, "only `docker builder prune` takes limits of size").into())
            }
            DockerCommand::Prune(args) if args.kind == "system" => act::prune_all(&engine, args).await,
            DockerCommand::Prune(args) => act::prune(&engine, args).await,
            command => act::run(&engine, command).await,
        }
    });
    runtime.shutdown_background();
    result
}

/// `docker manifest inspect`, as far as scripts use it: whether a registry has the image, and for which platforms.
async fn manifest(client: &Client, name: String) -> Result<Value> {
    let logins = orch_console::credentials::for_images([name.as_str()]).await;
    let found = client
        .call(&orch_api::routes::REGISTRY_MANIFEST, [], &orch_api::registry::LookupRequest { name, logins })
        .await?;
    let entry = |platform: &String| {
        let parts: std::collections::BTreeMap<_, _> =
            ["os", "architecture", "variant"].into_iter().zip(platform.split('/')).collect();
        json!({ "platform": parts })
    };
    let manifests: Vec<Value> = found.platforms.iter().map(entry).collect();
    Ok(json!({ "schemaVersion": 2, "mediaType": found.media_type, "digest": found.digest, "manifests": manifests }))
}

/// A request that Docker's API has refused.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Refused {
    status: u16,
    message: String,
}

/// Whether an error says that there is no such object.
fn is_missing(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Refused>().is_some_and(|refused| refused.status == 404)
}

/// Docker's API in this process.
struct Engine(DockerApi);

impl Engine {
    fn new(client: Client) -> Self {
        Self(DockerApi::new(client))
    }

    async fn call(&self, method: Method, path: &str) -> Result<Response<Body>> {
        self.send(Request::builder().method(method).uri(path).body(Body::empty())?).await
    }

    async fn send(&self, request: Request<Body>) -> Result<Response<Body>> {
        let response = self.0.answer(request).await;
        let status = response.status();
        if !status.is_client_error() && !status.is_server_error() {
            return Ok(response);
        }
        let answer = to_bytes(response.into_body(), MAX_ANSWER_BYTES).await?;
        let parsed: Value = serde_json::from_slice(&answer).unwrap_or_default();
        let message = parsed["message"].as_str().map(str::to_owned);
        let message = message.unwrap_or_else(|| String::from_utf8_lossy(&answer).into_owned());
        Err(Refused { status: status.as_u16(), message }.into())
    }

    /// The JSON answer of a request; null if it is empty.
    async fn json(&self, method: Method, path: &str) -> Result<Value> {
        let answer = to_bytes(self.call(method, path).await?.into_body(), MAX_ANSWER_BYTES).await?;
        Ok(if answer.is_empty() { Value::Null } else { serde_json::from_slice(&answer)? })
    }

    async fn get(&self, path: &str) -> Result<Value> {
        self.json(Method::GET, path).await
    }
}

/// `name=web` and others as the `filters` parameter.
fn filters(typed: &[String]) -> Result<String> {
    let mut filters = serde_json::Map::new();
    for filter in typed {
        let (name, value) = filter.split_once('=').ok_or_else(|| {
            Failure::new(USAGE, format!("invalid filter '{filter}'")).hint("filters have the form NAME=VALUE")
        })?;
        let values = filters.entry(name.trim()).or_insert_with(|| json!([]));
        if let Value::Array(values) = values {
            values.push(value.trim().into());
        }
    }
    Ok(escape(&Value::Object(filters).to_string()))
}

/// What Docker's API answers to a `GET` of this path.
pub async fn get(client: &Client, path: &str) -> Result<Value> {
    Engine::new(client.clone()).get(path).await
}

/// `docker network connect`. Docker's API gives a stopped container new settings on a network that it is already on.
pub async fn connect_network(client: &Client, container: &str, wanted: &NetworkConnect) -> Result<()> {
    let links: Vec<String> = wanted.links.iter().map(|(alias, target)| format!("{target}:{alias}")).collect();
    let addresses = json!({
        "IPv4Address": wanted.ipv4.map(|address| address.to_string()).unwrap_or_default(),
        "IPv6Address": wanted.ipv6.map(|address| address.to_string()).unwrap_or_default(),
        "LinkLocalIPs": wanted.link_local,
    });
    let settings =
        json!({ "IPAMConfig": addresses, "Aliases": wanted.aliases, "Links": links, "GwPriority": wanted.gw_priority });
    let body = json!({ "Container": container, "EndpointConfig": settings });
    let request = Request::post(format!("/networks/{}/connect", escape(&wanted.network)))
        .header(CONTENT_TYPE, "application/json");
    Engine::new(client.clone()).send(request.body(Body::from(body.to_string()))?).await.map(drop)
}

/// Whether a word may be the ID that Docker's commands show for a network, or its beginning.
pub fn may_be_id(reference: &str) -> bool {
    !reference.is_empty() && reference.bytes().all(|letter| letter.is_ascii_hexdigit())
}

/// The name of the network that has this ID. Any other word stays as it is: orch's API knows networks only by name.
pub async fn network_name(client: &Client, reference: &str) -> String {
    if may_be_id(reference)
        && let Ok(network) = get(client, &format!("/networks/{reference}")).await
        && let Some(name) = network["Name"].as_str()
    {
        return name.to_owned();
    }
    reference.to_owned()
}

/// An object's details, for a template with the fields that Docker has for it, so that those written for Docker work.
pub async fn with_fields(client: &Client, format: &InspectFormat, path: &str, mut own: Value) -> Result<Value> {
    if format.format.as_ref().is_none_or(|format| format == "json") {
        return Ok(own);
    }
    let engine = Engine::new(client.clone());
    if let (Value::Object(own), Value::Object(docker)) = (&mut own, engine.get(path).await?) {
        for (name, value) in docker {
            own.entry(name).or_insert(value);
        }
    }
    Ok(own)
}
