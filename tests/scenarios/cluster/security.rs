//! Access control from outside: every API route with every kind of client certificate, and every kind of join token.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use orch_tests::client::{Answer, Call, Request, Rule, rules};
use orch_tests::cluster::Hosts;
use orch_tests::segment::address;
use orch_tests::wait::{WAIT_TIMEOUT, eventually, print_note};
use serde_json::Value;

/// In seconds.
const HOUR: i64 = 3600;
/// The hosts by role: the called manager and worker, a node that is removed, and the clients' host.
const MANAGER: usize = 1;
const WORKER: usize = 2;
const REMOVED: usize = 3;
const OUTSIDER: usize = 4;

/// Copies a node's certificate and key, so that they can be used after the node has left.
fn keep_identity(hosts: &Hosts, number: usize, name: &str) -> PathBuf {
    let (from, to) = (hosts.host(number).data().join("identity"), hosts.host(OUTSIDER).folder().join(name));
    std::fs::create_dir(&to).expect("a folder can be created");
    for file in ["ca.pem", "cert.pem", "key.pem"] {
        std::fs::copy(from.join(file), to.join(file)).expect("a node of a cluster has this file");
    }
    to
}

/// Creates a client certificate and returns its folder and its name in the cluster.
fn client(hosts: &Hosts, name: &str, role: &str, ttl: &str) -> (PathBuf, String) {
    let folder = hosts.host(OUTSIDER).folder().join(name);
    let out = folder.to_string_lossy().into_owned();
    let made = ["cluster", "client", "create", name, "--role", role, "--ttl", ttl, "-o", &out];
    let named = hosts.host(MANAGER).orch(&made).ok().text().to_owned();
    (folder, named)
}

fn set_clocks(hosts: &Hosts, numbers: &[usize], off: i64) {
    for number in numbers {
        let host = hosts.host(*number);
        host.stop_agent();
        host.clock_offset_seconds.store(off, Ordering::Relaxed);
        host.start_agent();
    }
}

/// HTTP status, error code and beginning of the message; status 0 = no response, with curl's error.
type Refusal = (u16, &'static str, String);
/// The expected refusal of a route; `None` = access is granted, and any response of the handler is right.
type Expected = Option<Refusal>;

/// A client with its certificate, and the refusals that it must get.
struct Client {
    name: &'static str,
    own: Option<PathBuf>,
    /// Expected responses of a manager and of a worker.
    manager: Box<dyn Fn(&Rule) -> Expected>,
    worker: Box<dyn Fn(&Rule) -> Expected>,
}

/// The required identity of a route, as refusals word it.
fn needs(rule: &Rule) -> &'static str {
    match rule.access.as_str() {
        "Socket" => "the unix socket of that host",
        "Everybody" => "nothing",
        "Renewal" | "Node" | "Ticket" => "a node's certificate",
        "Manager" => "a manager's certificate",
        "Read" => "a client certificate (read, deploy or admin)",
        "Deploy" => "a client certificate with the role deploy or admin",
        "Admin" => "a client certificate with the role admin",
        other => panic!("unknown access level {other}: add its wording here"),
    }
}

/// The refusal of a handler, which does not name the route.
const NO_TICKET: &str = "the ticket is unknown or has expired";

fn forbidden(text: &str) -> Expected {
    Some((403, "forbidden", text.to_owned()))
}

fn unauthenticated(text: &str) -> Expected {
    Some((401, "unauthenticated", text.to_owned()))
}

/// A client with a valid certificate: a manager grants what its role allows, a worker nothing. It has no ticket.
fn known(client: &'static str, own: PathBuf, role: &'static str, name: &str, may: &'static [&'static str]) -> Client {
    let name = name.to_owned();
    let no_ticket = move |rule: &Rule| forbidden(NO_TICKET).filter(|_| rule.access == "Ticket" && role == "worker");
    let manager = move |rule: &Rule| {
        let text = format!("{name} has the role {role}, and may not do this; it needs {}", needs(rule));
        if may.contains(&rule.access.as_str()) { no_ticket(rule) } else { forbidden(&text) }
    };
    let worker =
        move |rule: &Rule| no_ticket(rule).or_else(|| forbidden("this node is a worker: it serves managers only"));
    Client { name: client, own: Some(own), manager: Box::new(manager), worker: Box::new(worker) }
}

/// A client that gets the same refusal on every route.
fn refused(name: &'static str, own: PathBuf, manager: Expected, worker: Expected) -> Client {
    let (manager, worker) = (move |_: &Rule| manager.clone(), move |_: &Rule| worker.clone());
    Client { name, own: Some(own), manager: Box::new(manager), worker: Box::new(worker) }
}

/// Requests all routes that must refuse this client, and returns the responses that differ from the expected ones.
fn differences(client: &Client, call: &Call, expected: &dyn Fn(&Rule) -> Expected) -> Vec<String> {
    let to_be_refused: Vec<(Rule, Refusal)> =
        rules().into_iter().filter_map(|rule| expected(&rule).map(|refusal| (rule, refusal))).collect();
    let request = |rule: &Rule| {
        let path = ["{name}", "{id}", "{digest}", "{service}"]
            .iter()
            .fold(rule.path.replace("{number}", "1"), |path, it| path.replace(it, "x"));
        Request { method: rule.method.clone(), path, body: "null".to_owned() }
    };
    let requests: Vec<Request> = to_be_refused.iter().map(|(rule, _)| request(rule)).collect();
    let answers = call.send(&requests);
    print_note(&format!("{}: {} routes refused by {}", client.name, answers.len(), call.to));
    let differs = |((asked, (_, refusal)), answer): ((&Request, &(Rule, Refusal)), &Answer)| {
        let (code, kind, text) = refusal;
        let said = serde_json::from_str::<Value>(&answer.body).unwrap_or_default();
        let message = said["error"]["message"].as_str().unwrap_or_default();
        let matches = if *code == 0 {
            answer.code == 0 && answer.error.contains(text.as_str())
        } else {
            answer.code == *code
                && said["error"]["code"] == *kind
                && if text == NO_TICKET {
                    message == text
                } else {
                    message.starts_with(&format!("{} {}: {text}", asked.method, asked.path))
                }
        };
        let name = client.name;
        (!matches).then(|| format!("{name}: {} {}: {answer:?} instead of {refusal:?}", asked.method, asked.path))
    };
    requests.iter().zip(&to_be_refused).zip(&answers).filter_map(differs).collect()
}

#[test]
fn every_api_route_refuses_unauthorized_clients_with_the_reason() {
    let hosts = Hosts::new(4);
    // Certificates that are created while the clocks are four hours behind have expired once the clocks are right.
    set_clocks(&hosts, &[MANAGER, WORKER, REMOVED], -4 * HOUR);
    let opened = ["cluster", "init", "--advertise-addr", "192.0.2.1", "--cert-expiry", "1h"];
    hosts.host(MANAGER).orch(&opened).ok();
    let token = hosts.token(&["worker"]);
    hosts.join(WORKER, &token).ok();
    hosts.join(REMOVED, &token).ok();
    let expired_node = keep_identity(&hosts, WORKER, "expired-node");
    let (expired_client, late) = client(&hosts, "late", "admin", "1h");
    set_clocks(&hosts, &[MANAGER, WORKER, REMOVED], 0);
    eventually(WAIT_TIMEOUT, "all have new certificates", || {
        let connected: Vec<bool> = (1..=3).map(|number| hosts.info(number)["connected"] == true).collect();
        let certificate = |number: usize| std::fs::read(hosts.host(number).data().join("identity/cert.pem")).ok();
        let renewed = certificate(WORKER) != std::fs::read(expired_node.join("cert.pem")).ok();
        if renewed && connected[1..] == [true; 2] { Ok(()) } else { Err(format!("{connected:?} {renewed}")) }
    });

    let (worker, worker_id) = (keep_identity(&hosts, WORKER, "worker"), hosts.id(WORKER));
    let (removed, removed_id) = (keep_identity(&hosts, REMOVED, "removed"), hosts.id(REMOVED));
    hosts.host(MANAGER).orch(&["node", "rm", "--force", "host3"]).ok();
    let (reader, reader_name) = client(&hosts, "reader", "read", "1h");
    let (deployer, deployer_name) = client(&hosts, "deployer", "deploy", "1h");
    let (revoked, revoked_name) = client(&hosts, "revoked", "admin", "1h");
    hosts.host(MANAGER).orch(&["cluster", "client", "rm", &revoked_name]).ok();
    hosts.host(OUTSIDER).orch(&["cluster", "init", "--advertise-addr", "192.0.2.4"]).ok();
    let foreign = keep_identity(&hosts, OUTSIDER, "foreign-manager");

    let unknown = |kind: &str, name: &str| forbidden(&format!("{kind} {name} is unknown or was revoked"));
    let gone = |name: &str| Some((403, "removed", format!("worker {name} was removed from this cluster")));
    let serves_managers = || forbidden("this node is a worker: it serves managers only");
    let alert = || Some((0, "", "alert".to_owned()));
    let expired = |name: &str| unauthenticated(&format!("the certificate of {name} expired 3 h ago"));
    let anonymous = |rule: &Rule| {
        if rule.access == "Everybody" { None } else { unauthenticated(&format!("this needs {}", needs(rule))) }
    };
    // The only route of a worker that accepts an expired certificate: that of a manager whose address has changed.
    let at_worker = move |rule: &Rule, otherwise: &Option<_>| match rule.path.as_str() {
        "/v1/peer/managers" => serves_managers(),
        _ => otherwise.clone(),
    };
    let late_node = expired(&worker_id);
    let may_renew = late_node.clone();
    let (no_node, late_client) = (unknown("admin", &late), expired(&late));
    let late_there = late_client.clone();
    let clients = [
        Client {
            name: "a client without a certificate",
            own: None,
            manager: Box::new(anonymous),
            // A worker refuses all, without naming what a manager would require.
            worker: Box::new(|_| unauthenticated("this needs ")),
        },
        refused("another authority's manager", foreign, alert(), alert()),
        known("a worker", worker, "worker", &worker_id, &["Everybody", "Renewal", "Node", "Ticket"]),
        known("a reader", reader, "read", &reader_name, &["Everybody", "Read"]),
        known("a deployer", deployer, "deploy", &deployer_name, &["Everybody", "Read", "Deploy"]),
        Client {
            name: "a node with an expired certificate",
            own: Some(expired_node),
            manager: Box::new(move |rule| if rule.access == "Renewal" { None } else { may_renew.clone() }),
            worker: Box::new(move |rule| at_worker(rule, &late_node)),
        },
        Client {
            name: "an admin with an expired certificate",
            own: Some(expired_client),
            // Only the renewal route accepts expired certificates, and only those of nodes.
            manager: Box::new(move |rule| if rule.access == "Renewal" { no_node.clone() } else { late_client.clone() }),
            worker: Box::new(move |rule| at_worker(rule, &late_there)),
        },
        refused("a revoked admin", revoked, unknown("admin", &revoked_name), serves_managers()),
        refused("a removed worker", removed, gone(&removed_id), serves_managers()),
    ];
    let authority = hosts.host(MANAGER).data().join("identity/ca.pem");
    let worker_name = format!("{worker_id}.node.orch.internal");
    let mut found = Vec::new();
    for client in &clients {
        let at = |to: usize, name| Call {
            from: hosts.host(OUTSIDER),
            to: address(u8::try_from(to).expect("host numbers fit")),
            name,
            authority: &authority,
            own: client.own.as_deref(),
        };
        found.extend(differences(client, &at(MANAGER, "manager.orch.internal"), &client.manager));
        found.extend(differences(client, &at(WORKER, &worker_name), &client.worker));
    }
    assert!(found.is_empty(), "{} unexpected responses:\n{}", found.len(), found.join("\n"));
    reads(&hosts, &authority);
    // No refused request had an effect.
    assert_eq!(hosts.nodes(MANAGER).len(), 2);
    assert_eq!(hosts.info(WORKER)["connected"], true);
}

/// Asserts that a reader gets access to the routes of its role: a server that refuses everything would pass the other checks.
fn reads(hosts: &Hosts, authority: &Path) {
    let own = hosts.host(OUTSIDER).folder().join("reader");
    let to = address(1);
    let call = Call { from: hosts.host(OUTSIDER), to, name: "manager.orch.internal", authority, own: Some(&own) };
    let read = |path: &str| Request { method: "GET".to_owned(), path: path.to_owned(), body: String::new() };
    let paths = rules().into_iter().filter(|rule| rule.method == "GET" && rule.access == "Read").map(|rule| rule.path);
    let paths: Vec<String> = paths.filter(|path| !path.contains('{') && path != "/v1/events").collect();
    let requests: Vec<Request> = paths.iter().map(|path| read(path)).collect();
    for (request, answer) in requests.iter().zip(call.send(&requests)) {
        assert!(![0, 401, 403].contains(&answer.code), "{}: {answer:?}", request.path);
    }
    print_note(&format!("a reader: {} routes granted access", requests.len()));
}

#[test]
fn invalid_join_tokens_are_refused_with_the_reason() {
    let hosts = Hosts::new(4);
    hosts.init();
    let refused = |token: &str, why: &str| {
        hosts.join(3, token).fails().says(&[why]);
        let info = hosts.info(3);
        assert_eq!(
            (&info["open"], &info["role"]),
            (&false.into(), &"manager".into()),
            "it is in no cluster, as before: {info}"
        );
    };
    refused("SWMTKN-1-x", "does not begin with ORCH-");
    hosts.host(4).orch(&["cluster", "init", "--advertise-addr", "192.0.2.4"]).ok();
    let foreign = hosts.host(4).orch(&["-q", "cluster", "token", "worker"]).ok().text().to_owned();
    refused(&foreign, "is not in the cluster of this token");
    let good = hosts.token(&["worker"]);
    let last = good.chars().last().expect("it has digits");
    let wrong = format!("{}{}", &good[..good.len() - 1], if last == '0' { '1' } else { '0' });
    refused(&wrong, "invalid join token");

    // Changing the role in the text of the token has no effect.
    let once = hosts.token(&["worker", "--once"]);
    hosts.join(2, &once.replacen("-w-", "-m-", 1)).ok();
    assert_eq!(hosts.info(2)["role"], "worker");
    refused(&once, "rotated or used up");

    let rotated = hosts.token(&["worker", "--rotate"]);
    refused(&good, "rotated or used up");
    let short = hosts.token(&["worker", "--ttl", "30m"]);
    set_clocks(&hosts, &[MANAGER], HOUR);
    // The same when the expiry time in the text is changed.
    refused(&short, "it has expired");
    let end = short.split('-').nth(3).expect("the fourth part is the expiry time");
    let later = u64::from_str_radix(end, 16).expect("it is a number") + 7200;
    refused(&short.replacen(end, &format!("{later:x}"), 1), "it has expired");

    // A clock that is an hour off is harmless, on either side.
    let joined = hosts.join(3, &rotated).ok();
    joined.says(&["this host's clock is 60 min behind the cluster's"]);
    hosts.host(MANAGER).orch(&["cluster", "token", "worker", "--revoke"]).ok();
    hosts.host(3).orch(&["cluster", "leave"]).ok();
    refused(&rotated, "invalid join token");
    assert_eq!(hosts.nodes(MANAGER).len(), 2);
}
