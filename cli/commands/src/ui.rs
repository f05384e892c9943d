//! `ui`: serves the web UI on loopback, and relays its requests to the agent with the rights of the user's context.
//!
//! Beside the agent's routes that [`guard`] allows, the web UI has three of its own below `/ui/`. They give its settings, the history of
//! resource usage, and one stream for each visible tab.

mod files;
mod guard;
mod live;
mod relay;
mod usage;

use std::io::Write;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;

use anyhow::{Context, Result};
use axum::Json;
use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Query, Request, State};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::serve::ListenerExt;
use base64::Engine;
use orch_api::client::{Client, ClientError};
use orch_api::error::{ErrorBody, ErrorCode, ErrorDetail};
use orch_console::args::Ui;
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::Settings;
use orch_notice as notice;
use serde::Deserialize;
use tempfile::NamedTempFile;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

/// The agent's own limit for JSON.
const BODY_MAX_BYTES: usize = 16 << 20;

/// Opens a file in the browser of a desktop.
const OPENER: &str = "xdg-open";

/// Header fields of every answer.
const HEADERS: [(&str, &str); 4] = [
    ("content-security-policy", "default-src 'self'; frame-ancestors 'none'"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];

struct Server {
    token: String,
    read_only: bool,
    /// The name of the context, or its address.
    target: String,
    client: Client,
    relay: relay::Relay,
    usage: usage::History,
}

/// The query of the web UI's own routes.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Selection {
    stack: String,
    service: String,
    after: u64,
}

/// `ui`.
pub(crate) async fn run(settings: &Settings, args: Ui) -> Result<Exit> {
    let address = loopback_address(&args.listen)?;
    let listener = TcpListener::bind(address).await.with_context(|| format!("cannot listen at {address}"))?;
    // Without the recovery of `connect`: an open page must not start an agent that its operator has stopped.
    let endpoint = connect(settings)?.endpoint().clone();
    let mut random = [0; 16];
    getrandom::fill(&mut random).context("cannot create a token")?;
    let named = settings.target_variable.as_ref().map(|(_, name)| name).or(settings.host.as_ref());
    let server = Arc::new(Server {
        token: base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(random),
        read_only: args.read_only,
        target: named.cloned().unwrap_or_else(|| "this host".to_owned()),
        client: Client::new(endpoint.clone()).noting(&settings.stale_index),
        relay: relay::Relay::new(endpoint),
        usage: usage::History::default(),
    });
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let url = format!("http://{}/#token={}", listener.local_addr()?, server.token);
    printer::line(&url);
    let warn = |error: &std::io::Error| printer::say(notice::no_browser(&OPENER, &error));
    let _redirect = if args.no_open { None } else { open_browser(&url).inspect_err(warn).ok() };
    let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
    tokio::select! {
        served = axum::serve(listener, Router::new().fallback(respond).with_state(server.clone())) => served?,
        () = server.usage.record(&server.relay) => {}
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Ok(Exit::Done)
}

fn loopback_address(text: &str) -> Result<SocketAddr, Failure> {
    match text.replacen("localhost:", "127.0.0.1:", 1).parse::<SocketAddr>() {
        Ok(address) if guard::is_own_host(&address.to_string()) => Ok(address),
        _ => Err(Failure::usage(format!("--listen {text}: only loopback; use `--host ssh://…` on your own machine"))
            .hint("the address is 127.0.0.1:PORT, localhost:PORT or [::1]:PORT")),
    }
}

/// Passes the browser a file of mode 0600 that redirects, because other users can read command lines.
fn open_browser(url: &str) -> std::io::Result<NamedTempFile> {
    let mut file = tempfile::Builder::new().prefix("orch-ui-").suffix(".html").tempfile()?;
    writeln!(file, "<!doctype html><meta http-equiv=\"refresh\" content=\"0;url={url}\">")?;
    // In its own process group, so that Ctrl-C does not end the browser.
    let mut opener = tokio::process::Command::new(OPENER);
    opener.arg(file.path()).process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).spawn()?;
    Ok(file)
}

async fn respond(State(server): State<Arc<Server>>, request: Request) -> Response {
    let mut response = answer(&server, request).await.unwrap_or_else(|error| {
        let status = StatusCode::from_u16(error.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        (status, Json(ErrorBody { error })).into_response()
    });
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn answer(server: &Server, request: Request) -> Result<Response, ErrorDetail> {
    let (head, body) = request.into_parts();
    guard::check_host(&head.headers)?;
    if let (&Method::GET | &Method::HEAD, Some(file)) = (&head.method, files::find(head.uri.path())) {
        return Ok(file);
    }
    guard::check_token(&head.headers, &server.token)?;
    let selection =
        || Query::<Selection>::try_from_uri(&head.uri).map_err(|e| ErrorDetail::new(ErrorCode::Invalid, e.body_text()));
    match (&head.method, head.uri.path()) {
        (&Method::GET, "/ui/session") => {
            Ok(Json(serde_json::json!({"target": server.target, "read_only": server.read_only})).into_response())
        }
        (&Method::GET, "/ui/usage") => Ok(Json(server.usage.after(selection()?.after)).into_response()),
        (&Method::GET, "/ui/why") => {
            let Query(Selection { stack, service, .. }) = selection()?;
            Ok(Json(why(&server.client, &stack, &service).await.map_err(relay::refusal)?).into_response())
        }
        (&Method::GET, "/ui/live") => {
            let Query(Selection { stack, service, .. }) = selection()?;
            live::open(&server.client, &stack, service).await.map_err(relay::refusal)
        }
        (method, path) => {
            let body = to_bytes(body, BODY_MAX_BYTES).await;
            let body = body.map_err(|error| ErrorDetail::new(ErrorCode::TooLarge, error.to_string()))?;
            guard::check_route(method, path, &body, server.read_only)?;
            server.relay.send(&Request::from_parts(head, body)).await.map_err(relay::refusal)
        }
    }
}

/// The lines that `orch why` prints; none for a service that is gone.
async fn why(client: &Client, stack: &str, service: &str) -> Result<Vec<String>, ClientError> {
    let view = client.call(&orch_api::routes::STACK, [stack], &()).await?;
    let Some(service) = view.services.iter().find(|it| it.name == service) else { return Ok(Vec::new()) };
    Ok(orch_stack::inspect::why::explain(client, &view, service).await?.lines())
}
