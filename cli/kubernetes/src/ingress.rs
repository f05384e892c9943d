//! `x-ingress` as an Ingress.

use std::collections::BTreeMap;
use std::net::IpAddr;

use orch_spec::ingress::{self, Route, Tls};
use orch_spec::model::Protocol;

use crate::draft::{Draft, Metadata};
use crate::input::Place;
use crate::pod::Pod;
use crate::stack::Service;
use crate::value::{Kind, Value, map};
use crate::{file_object, name};

const BY_CONTROLLER: &str = "each ingress controller has its own annotation for it";

/// Adds the routes of a service, and returns the port of the first one.
pub(crate) fn add(service: &Service<'_>, pod: &mut Pod<'_>, draft: &mut Draft) -> Option<u16> {
    let place = service.at.key(ingress::KEY);
    let routes = service.spec.routes().map_err(|why| draft.refuse(place, why.to_string(), "correct the route")).ok()?;
    let (mut paths, mut certificates, mut first_port) = (BTreeMap::<_, Vec<Value>>::new(), BTreeMap::new(), None);
    for (index, route) in routes.iter().enumerate() {
        let at = place.item(index);
        if !judge(route, at, draft) {
            continue;
        }
        let Some(port) = route.port.or_else(|| image_port(service, at, draft)) else { continue };
        first_port.get_or_insert(port);
        pod.open_ports.insert((port, Protocol::Tcp));
        let details = pod.ports.entry((port, Protocol::Tcp)).or_default();
        if route.h2c || route.https {
            *details = map! { "appProtocol" => if route.h2c { "kubernetes.io/h2c" } else { "https" } };
        }
        let backend = map! { "service" => map! { "name" => &service.name, "port" => map! { "number" => port } } };
        let path = map! { "path" => &route.path, "pathType" => "Prefix", "backend" => backend };
        paths.entry(&route.host).or_default().push(path);
        certificates.extend(certificate(route, at, pod, draft).map(|secret| (&route.host, secret)));
    }
    let (mut rules, mut tls) = (Vec::new(), Vec::new());
    for (host, paths) in paths {
        // Services that share a host share its value.
        let value = Value::setting("hosts", &draft.generate(Kind::Ingress, host, host), host);
        rules.push(map! { "host" => value.clone(), "http" => map! { "paths" => paths } });
        tls.extend(certificates.get(host).map(|secret| map! { "hosts" => [value], "secretName" => secret }));
    }
    first_port?;
    draft.add(
        Kind::Ingress,
        &service.name,
        Metadata::default(),
        map! { "spec" => map! { "tls" => tls, "rules" => rules } },
    );
    first_port
}

/// Reports what an Ingress cannot do, and returns whether the route is exported.
fn judge(route: &Route, at: Place<'_>, draft: &mut Draft) -> bool {
    // Without `..`, so that a new key must be judged here.
    let Route {
        host,
        path: _,
        port: _,
        tls: _,
        strip_path,
        h2c,
        https,
        redirect,
        allow,
        basic_auth,
        forward_auth,
        sticky,
        compress,
        headers,
        deny,
        rate_limit,
        // Only with a login, which is refused.
        preflight: _,
        unavailable_page,
    } = route;
    let restrictions = [
        ("allow", allow.is_some()),
        ("deny", !deny.is_empty()),
        ("basic_auth", basic_auth.is_some()),
        ("forward_auth", forward_auth.is_some()),
    ];
    for (key, _) in restrictions.into_iter().filter(|(_, is_set)| *is_set) {
        let hint = "remove it, and protect the route in your ingress controller before you apply the export";
        draft.refuse(at.key(key), format!("an Ingress has no `{key}`, so the route would be open to all"), hint);
    }
    if redirect.is_some() {
        draft.warn(at.key("redirect"), format!("the route of `{host}` is left out: an Ingress cannot redirect"));
        return false;
    }
    if !name::is_domain(host.strip_prefix("*.").unwrap_or(host)) || host.parse::<IpAddr>().is_ok() {
        draft.refuse(at.key("host"), format!("an Ingress cannot have the host `{host}`"), "use a DNS name without `_`");
    }
    if *h2c || *https {
        draft.warn(at.key("protocol"), "`protocol` becomes `appProtocol`, which some ingress controllers ignore");
    }
    let keys = [
        ("strip_path", *strip_path),
        ("sticky", *sticky),
        ("compress", *compress),
        ("headers", !headers.is_empty()),
        ("rate_limit", rate_limit.is_some()),
        ("unavailable_page", unavailable_page.is_some()),
    ];
    draft.leave_out(at, BY_CONTROLLER, &keys);
    true
}

fn image_port(service: &Service<'_>, at: Place<'_>, draft: &mut Draft) -> Option<u16> {
    let exposed = service.image.into_iter().flat_map(|it| &it.ports).filter(|it| it.protocol == Protocol::Tcp);
    let port = ingress::image_port(&Vec::from_iter(exposed.map(|it| it.start)));
    let port = port.map_err(|why| draft.refuse(at, why.to_string(), "write `port`")).ok()?;
    if service.image.is_none() {
        draft.advise(at, format!("the image's port is not known, so the route leads to port {port}"), "write `port`");
    }
    Some(port)
}

/// The name of the Secret with the route's certificate.
fn certificate(route: &Route, at: Place<'_>, pod: &Pod<'_>, draft: &mut Draft) -> Option<String> {
    match &route.tls {
        Tls::None => None,
        Tls::Auto => {
            let secret = draft.generate(Kind::Secret, &format!("{}-tls", route.host), "");
            let hint = format!("let cert-manager write one to the Secret `{secret}`, or create that yourself");
            draft.advise(at, format!("Kubernetes gets no certificate for `{}`", route.host), hint);
            Some(secret)
        }
        Tls::Own { certificate, key } => {
            let secret = draft.generate(Kind::Secret, &format!("{certificate}-tls"), key);
            let data = map! {
                "tls.crt" => file_object::secret_content(pod.stack, certificate, draft),
                "tls.key" => file_object::secret_content(pod.stack, key, draft),
            };
            if data.scalars().iter().any(|it| matches!(it, Value::Secret { content: None, .. })) {
                let hint = format!("run `kubectl create secret tls {secret} --cert FILE --key FILE`");
                draft.advise(at.key("tls"), format!("the certificate of `{}` is not exported", route.host), hint);
            }
            draft.add(
                Kind::Secret,
                &secret,
                Metadata::default(),
                map! { "type" => "kubernetes.io/tls", "data" => data },
            );
            Some(secret)
        }
    }
}
