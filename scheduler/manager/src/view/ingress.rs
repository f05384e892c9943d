//! The views of routes, certificates and the settings of the ingress.

use orch_api::clock::now_ms;
use orch_api::ingress::{CertificateState, CertificateView, IngressView, RouteView};
use orch_assignment::NodeFacts;
use orch_certificate::Certificate;
use orch_core::{HostCertificate, NodeState, ServedRoute, ServiceRef, State};
use orch_spec::ingress::{KEY, Password, Tls, host, image_port, users};

fn time(milliseconds: u64) -> String {
    jiff::Timestamp::from_second((milliseconds / 1000).cast_signed()).unwrap_or(jiff::Timestamp::MAX).to_string()
}

pub(crate) fn settings(state: &State) -> IngressView {
    let settings = state.ingress.settings.clone();
    let authority = state.ingress.authority.as_ref();
    IngressView {
        http_port: settings.http_port,
        https_port: settings.https_port,
        acme_directory: settings.acme_directory,
        acme_ca: settings.acme_ca,
        acme_email: settings.acme_email,
        acme_eab_kid: settings.acme_binding.map(|binding| binding.id).unwrap_or_default(),
        trusted_proxies: settings.trusted_proxies.iter().map(ToString::to_string).collect(),
        local_authority: authority.map(|pair| String::from_utf8_lossy(&pair.chain.0).into_owned()).unwrap_or_default(),
        problems: node_problems(state),
    }
}

/// The nodes that do not serve the routes, with the reason.
pub(crate) fn node_problems(state: &State) -> Vec<String> {
    if state.routes().next().is_none() {
        return Vec::new();
    }

    let mut problems = Vec::new();
    for node in state.nodes.values().filter(|node| node.state == NodeState::Ready) {
        let is_old = !node.has_ability(KEY);
        let reported = node.ingress.iter().flat_map(|report| &report.problems).map(String::as_str);
        let all = reported.chain(is_old.then_some("its version of orch has none"));
        problems.extend(all.map(|why| format!("ingress on {}: {why}", node.facts.hostname)));
    }
    problems
}

/// See [`Reachability::outdated_proxies`](orch_api::control::Reachability::outdated_proxies). A proxy outlives its agent.
pub(crate) fn outdated_proxies(state: &State, stack: &str) -> Vec<String> {
    let restricted = state.stack_routes(stack).filter(|served| served.route.is_restricted());
    let changed = restricted.filter_map(|served| Some(state.service_version(stack, served.service)?.index)).max();

    let silent = state.nodes.values().filter(|node| node.state != NodeState::Ready);
    let outdated = silent.filter(|node| node.ingress.as_ref().is_some_and(|report| Some(report.version) < changed));
    outdated.map(|node| node.facts.hostname.clone()).collect()
}

pub(crate) fn routes<'s>(state: &State, routes: impl Iterator<Item = ServedRoute<'s>>) -> Vec<RouteView> {
    let of_nodes = node_problems(state);
    let mut views: Vec<RouteView> = routes.map(|served| route(state, &served, of_nodes.clone())).collect();
    views.sort_by(|one, other| (&one.host, &one.path).cmp(&(&other.host, &other.path)));
    views
}

fn route(state: &State, served: &ServedRoute<'_>, mut problems: Vec<String>) -> RouteView {
    let route = served.route;
    let settings = &state.ingress.settings;
    let assigned = state.route_assignment(served);

    let replicas = || state.service_tasks(served.stack, served.service).filter(|task| task.is_replica());
    let of_image = || replicas().find_map(|task| task.status.image_ports.as_deref()).map(image_port);
    let port = if route.redirect.is_none() { route.port.map(Ok).or_else(of_image) } else { None };
    if let Some(Err(why)) = &port {
        problems.push(format!("service {}: {why}", served.service));
    }

    let wrong_users = assigned.users.as_ref().and_then(|secret| users(&secret.0).err());
    problems.extend(wrong_users.map(|why| format!("`basic_auth` of {} refuses all users: {why}", route.host)));
    if let Some(auth) = &route.forward_auth
        && let (stack, service) = auth.target(served.stack)
        && state.login_backends(ServiceRef { stack, name: service }, auth.port) == (false, Vec::new())
    {
        problems.push(format!("`forward_auth` of {} refuses all requests: {stack}_{service} does not run", route.host));
    }

    let mut known_users = assigned.users.iter().flat_map(|secret| users(&secret.0).unwrap_or_default());
    let has_hashes = known_users.any(|user| !matches!(user.password, Password::Plain(_)));
    let abilities = [
        (NodeFacts::ROUTE_KEYS, served.revision.has_newer_routes() || has_hashes),
        (NodeFacts::CLIENT_LIMITS, route.has_keys_of_0_5()),
    ];
    for node in state.proxy_nodes() {
        if abilities.iter().any(|(ability, is_needed)| *is_needed && !node.has_ability(ability)) {
            problems.push(format!(
                "ingress on {}: its version of orch lacks keys that service {} uses; upgrade it",
                node.facts.hostname, served.service
            ));
        }
    }

    let (scheme, public, usual) =
        if route.tls == Tls::None { ("http", settings.http_port, 80) } else { ("https", settings.https_port, 443) };
    let suffix = if public == usual { String::new() } else { format!(":{public}") };
    RouteView {
        host: route.host.clone(),
        path: route.path.clone(),
        url: format!("{scheme}://{}{suffix}{}", route.host, route.path),
        stack: assigned.stack,
        service: assigned.service,
        port: port.and_then(Result::ok),
        redirect: route.redirect.clone(),
        ready: assigned.backends.len(),
        total: replicas().count(),
        certificate: certificate(state, served),
        problems,
    }
}

pub(crate) fn certificate(state: &State, served: &ServedRoute<'_>) -> CertificateView {
    let name = &served.route.host;
    let now = now_ms();

    if let Some(read) = served.own_certificate().map(|pair| Certificate::read(&pair)) {
        let error = match &read {
            Err(why) => why.clone(),
            Ok(certificate) if certificate.not_after <= now => "the certificate has expired".to_owned(),
            Ok(certificate) if !certificate.covers(name) => "the certificate is for other names".to_owned(),
            Ok(_) => String::new(),
        };
        let state = if error.is_empty() { CertificateState::Ready } else { CertificateState::Failed };
        let not_after = read.map(|certificate| time(certificate.not_after)).unwrap_or_default();
        return CertificateView { source: "secret".to_owned(), state, not_after, error, next_attempt: String::new() };
    }
    if served.route.tls != Tls::Auto {
        return CertificateView { source: "none".to_owned(), ..CertificateView::default() };
    }

    let none = HostCertificate::default();
    let known = state.ingress.certificates.get(name).unwrap_or(&none);
    let next = state.ingress.next_order(name, now);
    CertificateView {
        source: if host::is_local(name) { "local" } else { "acme" }.to_owned(),
        state: match &known.issued {
            Some(issued) if issued.not_after > now => CertificateState::Ready,
            _ if known.failures == 0 || known.is_requested => CertificateState::Pending,
            _ => CertificateState::Failed,
        },
        not_after: known.issued.as_ref().map(|issued| time(issued.not_after)).unwrap_or_default(),
        error: known.error.clone(),
        next_attempt: if next > now { time(next) } else { String::new() },
    }
}
