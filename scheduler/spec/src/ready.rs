//! `x-ready`: when a container counts as ready.
//!
//! Official images have no health check, so people probe their services with commands, seconds apart. Here the node checks from outside:
//! listening ports, a page, or a line of the log.

use serde::{Deserialize, Serialize};

use crate::code;
use crate::model::{Data, Protocol, ServiceSpec};
use crate::node::Node;
use crate::problem::Problem;

/// The key of a service.
pub const KEY: &str = "x-ready";

/// The readiness condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ready {
    /// It listens on all of these ports, for others than itself; on any port when there are none.
    Tcp(Vec<u16>),
    /// It serves a page.
    Http {
        /// The port; `None` = the first one that opens.
        port: Option<u16>,
        /// Begins with a slash.
        path: String,
    },
    /// A line of its log contains this.
    Log(String),
    /// It listens on the ports that its routes have at the moment. No file says this: it is the default with `x-ingress`.
    Routes,
}

impl Ready {
    /// Reads the key's value. `ports`: those that the service names elsewhere.
    ///
    /// # Errors
    /// What it may be, for anything else.
    pub fn parse(value: &Data, ports: &[u16]) -> Result<Self, &'static str> {
        const POSSIBLE: &str =
            "write `tcp`, `tcp: 5432`, `http: /path`, `http: 8080/path` or `log: a text of the line`";
        let port = |value: &Data| match value {
            Data::Int(number) => u16::try_from(*number).ok().filter(|port| *port > 0),
            Data::Text(text) => text.parse().ok().filter(|port| *port > 0),
            _ => None,
        };
        let map = match value {
            Data::Text(word) if word == "tcp" => return Ok(Self::Tcp(ports.to_vec())),
            Data::Map(map) if map.len() == 1 => map,
            _ => return Err(POSSIBLE),
        };
        let read = match map.iter().next() {
            Some((key, Data::List(list))) if key == "tcp" && !list.is_empty() => {
                list.iter().map(port).collect::<Option<_>>().map(Self::Tcp)
            }
            Some((key, value)) if key == "tcp" => port(value).map(|port| Self::Tcp(vec![port])),
            Some((key, Data::Text(text))) if key == "http" => text.split_once('/').and_then(|(before, path)| {
                let port = match before.trim_start_matches(':') {
                    "" => ports.first().copied(),
                    number => Some(number.parse().ok().filter(|port| *port > 0)?),
                };
                // One line of a request.
                let is_plain = path.bytes().all(|byte| byte.is_ascii_graphic());
                is_plain.then(|| Self::Http { port, path: format!("/{path}") })
            }),
            Some((key, Data::Text(text))) if key == "log" && !text.is_empty() => Some(Self::Log(text.clone())),
            _ => None,
        };
        read.ok_or(POSSIBLE)
    }
}

impl ServiceSpec {
    /// The readiness condition of the service, if its file has one.
    #[must_use]
    pub fn ready(&self) -> Option<Ready> {
        let published = self.ports.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.target);
        let exposed = self.expose.iter().filter(|port| port.protocol == Protocol::Tcp).map(|port| port.start);
        let mut ports: Vec<u16> = published.chain(exposed).collect();
        ports.dedup();
        Ready::parse(self.extensions.get(KEY)?, &ports).ok()
    }
}

/// What is wrong with the key of a service.
pub(crate) fn problem(name: &str, node: &Node, value: &Data) -> Option<Problem> {
    let possible = Ready::parse(value, &[]).err()?;
    let text = format!("service `{name}`: orch does not know this kind of `{KEY}`");
    Some(Problem::error(code::BAD_VALUE, text).at(node.span, "").hint(possible))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_conditions_are_parsed_and_others_refused() {
        let one = |key: &str, value: Data| Data::Map([(key.to_owned(), value)].into());
        let text = |text: &str| Data::Text(text.to_owned());
        let read = |value: &Data| Ready::parse(value, &[8080, 5000]).ok();
        let http = |port, path: &str| Some(Ready::Http { port: Some(port), path: path.to_owned() });
        assert_eq!(read(&text("tcp")), Some(Ready::Tcp(vec![8080, 5000])));
        assert_eq!(read(&one("tcp", Data::Int(5432))), Some(Ready::Tcp(vec![5432])));
        assert_eq!(read(&one("tcp", Data::List(vec![Data::Int(1), text("2")]))), Some(Ready::Tcp(vec![1, 2])));
        assert_eq!(read(&one("http", text("/health"))), http(8080, "/health"));
        assert_eq!(read(&one("http", text(":90/a/b?c"))), http(90, "/a/b?c"));
        assert_eq!(read(&one("http", text("90/"))), http(90, "/"));
        assert_eq!(read(&one("log", text("is up"))), Some(Ready::Log("is up".to_owned())));
        let wrong = [
            Data::Null,
            text("udp"),
            one("tcp", Data::Int(0)),
            one("tcp", Data::Int(70_000)),
            one("tcp", Data::List(Vec::new())),
            one("http", text("health")),
            one("http", text("/a b")),
            one("http", text("/a\r\nHost: b")),
            one("log", text("")),
            one("file", text("/x")),
        ];
        for value in wrong {
            assert_eq!(read(&value), None, "{value:?}");
        }
    }
}
