//! Servers and clients for the scenarios of the ingress.
#![allow(clippy::missing_panics_doc, reason = "a failure fails the scenario")]

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use crate::host::Host;
use crate::machine::{ADDRESS, Place};
use crate::process::Identity;

/// Longer than a request waits for a container.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(45);
/// Between two requests of one client under load.
const LOAD_INTERVAL: Duration = Duration::from_millis(10);

/// The keys of a service that answers on port 80 with its requests. Needs [`Host::echo_stack`] and the image `web`.
pub const ECHO: &str = "image: orch-examples/web, init: true, user: root, healthcheck: {disable: true}, expose: [80], configs: [echo], entrypoint: [python3, /echo]";

/// Lets a rollback to this version of a service end without the default `monitor`.
pub const QUICK_ROLLBACK: &str = "deploy: {rollback_config: {monitor: 200ms}}";

/// The route `shop.test` without TLS.
pub const PLAIN: &str = "x-ingress: {host: shop.test, tls: none}";

/// A host with the image of [`ECHO`].
#[must_use]
pub fn host() -> Host {
    let host = Host::new();
    // For the hosts without root.
    host.sh(Place::Host, "echo 0 >/proc/sys/net/ipv4/ip_unprivileged_port_start");
    host.start_agent();
    host.load("web");
    host
}

/// Brings up the service `web` of [`ECHO`] with these further keys.
pub fn deploy(host: &Host, keys: &str) {
    host.echo_stack(&format!("  web: {{{ECHO}, {keys}}}"));
    host.up();
}

/// [`Host::curl`] from the host's neighbour.
#[must_use]
pub fn get(host: &Host, arguments: &str) -> String {
    host.curl(Place::Neighbour, ADDRESS, arguments)
}

/// A connection from the host's neighbour to its proxy.
#[must_use]
pub fn connect(host: &Host) -> Connection {
    host.inside(Place::Neighbour, || Connection::open(ADDRESS)).expect("the proxy listens")
}

/// A connection of HTTP/1 that repeats nothing.
#[derive(Debug)]
pub struct Connection(pub BufReader<TcpStream>);

impl Connection {
    /// Connects to port 80 from the calling thread's network.
    ///
    /// # Errors
    /// The system's.
    pub fn open(address: Ipv4Addr) -> io::Result<Self> {
        let stream = TcpStream::connect((address, 80))?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends a request as it is, and returns head and body of the answer.
    ///
    /// # Errors
    /// When the connection ends before.
    pub fn ask(&mut self, request: &str) -> io::Result<String> {
        self.0.get_mut().write_all(request.as_bytes())?;
        let mut answer = String::new();
        while !answer.ends_with("\r\n\r\n") {
            if self.0.read_line(&mut answer)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let mut body =
            vec![0; answer.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok()).unwrap_or(0)];
        self.0.read_exact(&mut body)?;
        Ok(answer + &String::from_utf8_lossy(&body))
    }
}

impl Host {
    /// Writes the stack `shop` with these lines below `services`.
    pub fn echo_stack(&self, services: &str) {
        self.write("echo.py", include_str!("echo.py"));
        self.stack(&format!("name: shop\nconfigs: {{echo: {{file: echo.py}}}}\nservices:\n{services}\n"));
    }

    /// Runs curl in its folder, with every name at this address. Returns all output, and then the status in a line of its own.
    #[must_use]
    pub fn curl(&self, place: Place, address: Ipv4Addr, arguments: &str) -> String {
        let options = format!("-sS -m 45 --noproxy '*' --connect-to ::{address}: -w '\\n%{{http_code}}'");
        self.sh(place, &format!("cd {}; curl {options} {arguments} 2>&1 || true", self.folder().display()))
            .trim()
            .to_owned()
    }

    /// Its proxies.
    #[must_use]
    pub fn proxies(&self) -> Vec<Identity> {
        let all = self.processes();
        all.all()
            .into_iter()
            .filter(|pid| all.command(*pid).starts_with("orch ingress-proxy"))
            .filter_map(|pid| all.identity(pid))
            .collect()
    }

    /// Starts its agent again from another file, as an upgrade does.
    pub fn replace_program(&self) {
        let (new, path) = (self.folder().join("orch.new"), self.folder().join("orch"));
        // A file that this process has open for writing could not be executed.
        self.sh(
            Place::Host,
            &format!("cp {} {1}; mv {1} {2}", crate::binary::binary().display(), new.display(), path.display()),
        );
        self.stop_agent();
        self.set_program(Some(&path));
        self.start_agent();
    }

    /// Sends requests for `shop.test` to each address over kept connections while `act` runs. Asserts that none fails, and returns how
    /// often each `WHO` has answered.
    #[track_caller]
    pub fn under_load(&self, method: &str, addresses: &[Ipv4Addr], act: impl FnOnce()) -> BTreeMap<String, usize> {
        let request = &format!("{method} / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 0\r\n\r\n");
        let outcomes = std::thread::scope(|scope| {
            let client = |address: &Ipv4Addr| {
                let ((running, ended), address) = (channel::<()>(), *address);
                let goes_on = move || ended.recv_timeout(LOAD_INTERVAL) == Err(RecvTimeoutError::Timeout);
                (running, scope.spawn(move || self.inside(Place::Host, || repeat(address, request, goes_on))))
            };
            let (running, clients): (Vec<_>, Vec<_>) = addresses.iter().map(client).unzip();
            act();
            drop(running);
            clients.into_iter().flat_map(|client| client.join().expect("a client does not panic")).collect::<Vec<_>>()
        });
        let mut counts = BTreeMap::new();
        outcomes.into_iter().for_each(|outcome| *counts.entry(outcome).or_default() += 1);
        assert!(counts.keys().all(|outcome: &String| outcome.starts_with("who=")), "{counts:#?}");
        crate::wait::print_note(&format!("{} requests, none failed", counts.values().sum::<usize>()));
        counts
    }
}

/// One more request follows when `goes_on` is over.
fn repeat(address: Ipv4Addr, request: &str, goes_on: impl Fn() -> bool) -> Vec<String> {
    let (mut outcomes, mut kept, mut is_last) = (Vec::new(), None, false);
    while !is_last {
        is_last = !outcomes.is_empty() && !goes_on();
        let answer =
            kept.take().map_or_else(|| Connection::open(address), Ok).and_then(|mut connection: Connection| {
                let answer = connection.ask(request)?;
                kept = if answer.contains("Connection: close") { None } else { Some(connection) };
                Ok(answer.split("\r\n\r\n").nth(1).and_then(|body| body.lines().next()).unwrap_or_default().to_owned())
            });
        outcomes.push(answer.unwrap_or_else(|error| format!("{address}: {error}")));
    }
    outcomes
}

/// Asserts that a text has all of these parts.
#[track_caller]
pub fn has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "expected {parts:?} in:\n{text}");
}
