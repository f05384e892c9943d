//! `port-forward`: ports of this machine's loopback that lead into a service's container.

use std::net::{Ipv4Addr, Ipv6Addr};

use anyhow::Result;
use futures_util::future::try_join_all;
use orch_api::client::Client;
use orch_api::control::{StackView, TaskView};
use orch_api::node::ForwardRequest;
use orch_api::routes;
use orch_api::stream::{self, Kind};
use orch_console::args::PortForward;
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::settings::Settings;
use orch_console::{mac_ports, printer};
use orch_notice as notice;
use orch_spec::model::Protocol;
use orch_spec::task::{Health, TaskState};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};

use crate::client::legacy::needs_newer_agent;
use crate::project::named_service;

/// Where connections go. The container is chosen for each one, so the forward outlives a release.
#[derive(Clone)]
struct Target {
    client: Client,
    stack: String,
    service: String,
    index: Option<u32>,
}

/// Forwards the ports until the command is interrupted.
pub async fn run(settings: &Settings, args: &PortForward) -> Result<Exit> {
    let ports = args.ports.iter().map(|text| parse(text)).collect::<Result<Vec<_>, _>>()?;
    mac_ports::check(&ports.iter().map(|(local, _)| (*local, Protocol::Tcp)).collect::<Vec<_>>())?;
    let client = connect(settings)?;
    let (view, service) = named_service::find(settings, &client, &args.service).await?;
    let target = Target { client, stack: view.name.clone(), service: service.name, index: args.index };
    target.check(&view).await?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut serving = Vec::new();
    for (local, port) in ports {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, local)).await.map_err(|error| {
            Failure::new(Exit::Failed, format!("cannot listen on 127.0.0.1:{local}: {error}"))
                .hint(format!("name another local port, or 0 for any: `orch port-forward {} 0:{port}`", args.service))
        })?;
        let address = listener.local_addr()?;
        printer::line(&format!("{address} -> {}:{port}", target.service));
        // `localhost` may mean either address.
        let second = TcpListener::bind((Ipv6Addr::LOCALHOST, address.port())).await.ok();
        serving.extend([listener].into_iter().chain(second).map(|listener| serve(listener, target.clone(), port)));
    }
    tokio::select! {
        ended = try_join_all(serving) => drop(ended?),
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Ok(Exit::Done)
}

/// `[LOCAL:]PORT` as both ports.
fn parse(text: &str) -> Result<(u16, u16), Failure> {
    let numbers = text.strip_suffix("/tcp").unwrap_or(text);
    let (local, port) = numbers.split_once(':').unwrap_or((numbers, numbers));
    let local = if local.is_empty() { Some(0) } else { local.parse().ok() };
    local.zip(port.parse().ok().filter(|port| *port != 0)).ok_or_else(|| {
        Failure::usage(format!("invalid port: {text}"))
            .hint("use PORT or LOCAL:PORT, such as 5432 or 15432:5432; only TCP is forwarded")
    })
}

async fn serve(listener: TcpListener, target: Target, port: u16) -> std::io::Result<()> {
    loop {
        let (socket, _) = listener.accept().await?;
        let target = target.clone();
        tokio::spawn(async move {
            if let Err(error) = target.forward(socket, port).await {
                printer::say(notice::forwarded_connection_failed(&port, &error));
            }
        });
    }
}

impl Target {
    /// The first running replica, a ready one if there is any.
    fn container<'v>(&self, view: &'v StackView) -> Result<&'v str, Failure> {
        let is_meant = |task: &&TaskView| {
            task.service == self.service && !task.one_off && self.index.is_none_or(|index| index == task.slot)
        };
        let running = view
            .tasks
            .iter()
            .filter(is_meant)
            .filter(|task| task.status.state == TaskState::Running && !task.is_unreachable);
        let best = running.min_by_key(|task| !matches!(task.status.health, Health::None | Health::Healthy));
        best.map(|task| task.status.container.as_str()).ok_or_else(|| {
            let which = self.index.map(|index| format!(" with the number {index}")).unwrap_or_default();
            Failure::new(Exit::Failed, format!("service {} has no running container{which}", self.service))
                .hint(format!("`orch -p {} why {}` explains its state", self.stack, self.service))
        })
    }

    /// Fails at once without the rights or with an older agent. Nothing listens on port 0, so the service sees no connection.
    async fn check(&self, view: &StackView) -> Result<()> {
        match self.client.call(&routes::FORWARD_PORT, [self.container(view)?], &ForwardRequest { port: 0 }).await {
            Err(orch_api::client::ClientError::Refused(refusal))
                if refusal.code == orch_api::error::ErrorCode::Conflict =>
            {
                Ok(())
            }
            answer => answer.map(drop).map_err(needs_newer_agent),
        }
    }

    async fn forward(&self, socket: TcpStream, port: u16) -> Result<()> {
        let view = self.client.call(&routes::STACK, [&self.stack], &()).await?;
        let framed =
            self.client.call(&routes::FORWARD_PORT, [self.container(&view)?], &ForwardRequest { port }).await?;
        // Either side may reset its connection; the other one sees that.
        let _ = stream::forward(socket, framed, Kind::Stdin).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_one_number_or_two() {
        let parsed = ["80", "8080:80", "0:80", ":80", "80/tcp"].map(|text| parse(text).unwrap());
        assert_eq!(parsed, [(80, 80), (8080, 80), (0, 80), (0, 80), (80, 80)]);
        assert!(["0", "53/udp", "0.0.0.0:80:80", "70000", ""].iter().all(|text| parse(text).is_err()));
    }
}
