//! `ingress …`, and what `up` says about the routes of its stack.

mod requests;

use std::collections::BTreeSet;
use std::io::Read;

use anyhow::{Context, Result};
use orch_api::client::Client;
use orch_api::clock::now_ms;
use orch_api::ingress::{CertificateState, CertificateView, IngressUpdate, RouteView};
use orch_api::routes;
use orch_console::args::{self, IngressCommand};
use orch_console::cells::milliseconds;
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_notice as notice;

/// More than the server accepts, so a longer file need not be read to its end.
const ROOTS_READ_MAX_BYTES: u64 = 2 << 20;
const HOW_TO_TRUST: &str = "\
This authority signs only names below .localhost, .test, .internal, .local and .home.arpa. To trust it:
  Debian, Ubuntu   orch ingress ca | sudo tee /usr/local/share/ca-certificates/orch.crt; sudo update-ca-certificates
  Fedora, Arch     orch ingress ca >orch.crt; sudo trust anchor orch.crt
  browsers         import that file as an authority in their settings";

pub async fn run(settings: &Settings, command: IngressCommand) -> Result<Exit> {
    let client = connect(settings)?;
    match command {
        IngressCommand::Ls(list) => {
            let format = Format::parse(&list.format)?;
            let mut all = client.call(&routes::INGRESS_ROUTES, [], &()).await?;
            if let Some(stack) = named_stack(settings)? {
                all.retain(|route| route.stack == stack);
            }
            let titles = ["HOST", "PATH", "SERVICE", "READY", "CERTIFICATE"];
            printer::listing(&format, settings.quiet, &all, &titles, cells, |route| route.url.clone())?;
            warn_of(&problems(&all));
        }
        IngressCommand::Logs { follow, tail, list, name } => {
            let filter = requests::Filter { stack: named_stack(settings)?, host: name };
            requests::show(&client, &Format::parse(&list.format)?, &filter, follow, tail).await?
        }
        IngressCommand::Ca => {
            let mut view = client.call(&routes::INGRESS, [], &()).await?;
            if view.local_authority.is_empty() {
                view = client.call(&routes::CREATE_LOCAL_AUTHORITY, [], &()).await?;
            }
            printer::out(&view.local_authority);
            if !settings.quiet {
                for line in HOW_TO_TRUST.lines() {
                    printer::message(line);
                }
            }
        }
        IngressCommand::Renew { name } => {
            let view = client.call(&routes::RENEW_CERTIFICATE, [&name], &()).await?;
            if view.next_attempt.is_empty() {
                let text = format!("the order for {name} is still in progress");
                return Err(Failure::new(Exit::Deadline, text).hint("`orch ingress ls` shows its outcome").into());
            }
            let text = format!("certificate of {name}: {}", certificate(&view));
            if !view.error.is_empty() {
                return Err(Failure::new(Exit::Failed, text).into());
            }
            printer::message(&text);
        }
        IngressCommand::Inspect { format } => {
            let view = client.call(&routes::INGRESS, [], &()).await?;
            match format.as_deref().map(Format::parse).transpose()? {
                None | Some(Format::Table) => printer::json_pretty(&view)?,
                Some(format) => printer::listing(&format, false, &[view], &[], |_| Vec::new(), |_| String::new())?,
            }
        }
        IngressCommand::Update(args) => {
            let updated = client.call(&routes::UPDATE_INGRESS, [], &update(args)?).await?;
            warn_of(&updated.problems);
        }
    }
    Ok(Exit::Done)
}

/// The stack of `-p` or `--copy`. The folder alone selects none: the ingress is that of all stacks.
fn named_stack(settings: &Settings) -> Result<Option<String>> {
    if settings.project_name.is_none() && settings.copy.is_none() {
        return Ok(None);
    }
    crate::project::stack_file::name(settings).map(Some)
}

fn update(args: args::IngressUpdate) -> Result<IngressUpdate> {
    let args::IngressUpdate {
        http_port,
        https_port,
        acme_directory,
        mut acme_ca,
        acme_email,
        acme_eab_kid,
        mut acme_eab_hmac_key,
        trusted_proxy,
    } = args;
    if let Some(key) = acme_eab_hmac_key.as_mut().filter(|key| *key == "-") {
        *key = std::io::read_to_string(std::io::stdin().take(ROOTS_READ_MAX_BYTES)).context("read the HMAC key")?;
    }
    if let Some(path) = acme_ca.take_if(|path| !path.is_empty()) {
        let text = std::fs::File::open(&path).and_then(|file| std::io::read_to_string(file.take(ROOTS_READ_MAX_BYTES)));
        // An empty file must not mean the default.
        acme_ca = Some(text.with_context(|| format!("read {path}"))?.trim_end().to_owned() + "\n");
    }
    let trusted_proxies = trusted_proxy.map(|all| all.into_iter().filter(|subnet| !subnet.is_empty()).collect());
    Ok(IngressUpdate {
        http_port,
        https_port,
        acme_directory,
        acme_ca,
        acme_email,
        acme_eab_kid,
        acme_eab_hmac_key,
        trusted_proxies,
    })
}

fn cells(route: &RouteView) -> Vec<String> {
    let port = route.port.map(|port| format!(":{port}")).unwrap_or_default();
    let (target, ready) = match &route.redirect {
        Some(host) => (format!("redirect to {host}"), "-".to_owned()),
        None => (format!("{}_{}{port}", route.stack, route.service), format!("{}/{}", route.ready, route.total)),
    };
    vec![route.host.clone(), route.path.clone(), target, ready, certificate(&route.certificate)]
}

fn certificate(view: &CertificateView) -> String {
    let minutes = |time: &str| milliseconds(time).map(|at| at.saturating_sub(now_ms()).div_ceil(60_000));
    let next = minutes(&view.next_attempt).map(|minutes| format!("; next attempt in {minutes}m")).unwrap_or_default();
    let left = match minutes(&view.not_after).unwrap_or(0) {
        minutes @ ..120 => format!("{minutes}m"),
        minutes @ ..2880 => format!("{} hours", minutes / 60),
        minutes => format!("{} days", minutes / 1440),
    };
    match view.state {
        CertificateState::None => "none".to_owned(),
        CertificateState::Pending => format!("{}, being ordered", view.source),
        CertificateState::Failed => format!("failed: {}{next}", view.error),
        CertificateState::Ready if view.error.is_empty() => format!("{}, {left} left", view.source),
        CertificateState::Ready => format!("{}, {left} left; renewal failed: {}{next}", view.source, view.error),
    }
}

/// The problems of routes, each once.
pub fn problems(routes: &[RouteView]) -> Vec<String> {
    routes.iter().flat_map(|route| route.problems.clone()).collect::<BTreeSet<_>>().into_iter().collect()
}

fn warn_of(problems: &[String]) {
    for why in problems {
        printer::say(notice::route_in_trouble(why));
    }
}

/// Says where the routes of a stack answer, and what is wrong with them. `waits`: for the first orders.
pub async fn report(client: &Client, stack: &str, mut all: Vec<RouteView>, waits: bool) {
    if waits && all.iter().any(|route| route.certificate.state == CertificateState::Pending) {
        printer::message("ordering certificates");
        all = client.call(&routes::STACK_ROUTES, [stack], &()).await.unwrap_or(all);
    }
    for route in all.iter().filter(|route| route.redirect.is_none()) {
        printer::message(&format!("service {}: {}", route.service, route.url));
    }
    warn_of(&problems(&all));
    all.dedup_by(|one, other| one.host == other.host);
    for RouteView { host, certificate: view, .. } in &all {
        if !view.error.is_empty() || view.state == CertificateState::Pending {
            let kind = if waits || !view.error.is_empty() { "warning" } else { "note" };
            printer::message(&format!("{kind}: certificate of {host}: {}", certificate(view)));
        }
    }
}
