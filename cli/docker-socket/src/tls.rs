//! Clients over TCP. Each needs a certificate: a client that may connect is root on this host in effect.
//!
//! What a client sends passes through a unix socket of this process, so that the rest of the API serves one kind of connection.

use std::sync::Arc;
use std::time::Duration;

use orch_api::docker::DockerTcp;
use orch_api::tls::{Credentials, TlsError, server_config};
use tokio::io::{AsyncWriteExt, copy, split};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::DockerApi;
use crate::connection::ClientStream;
use crate::server::{ACCEPT_RETRY_DELAY, MAX_CONNECTIONS, serve_connection};

/// Time for a client to show its certificate.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for the answer to a client that has closed its half of the TCP connection: it may still read, or have gone.
const LAST_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads the certificates of a port. They are read for every client, so renewed ones need no restart.
///
/// # Errors
/// When they cannot be read or used.
pub fn acceptor(tcp: &DockerTcp) -> Result<TlsAcceptor, TlsError> {
    Ok(server_config(&Credentials::read_files(&tcp.ca, &tcp.certificate, &tcp.key)?)?.into())
}

/// Serves clients with a certificate, until the future is dropped.
pub async fn serve_tls(listener: &TcpListener, tcp: &DockerTcp, api: &DockerApi) {
    let places = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(place) = places.clone().acquire_owned().await else { return };
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a Docker client");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let (tcp, api) = (tcp.clone(), api.clone());
        tokio::spawn(async move {
            if let Err(error) = serve_client(stream, &tcp, &api).await {
                tracing::info!(%error, "refused a Docker client");
            }
            drop(place);
        });
    }
}

async fn serve_client(stream: TcpStream, tcp: &DockerTcp, api: &DockerApi) -> std::io::Result<()> {
    let acceptor = acceptor(tcp).map_err(std::io::Error::other)?;
    stream.set_nodelay(true)?;
    let client = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await??;
    let (outside, inside) = UnixStream::pair()?;
    let serving = tokio::spawn(serve_connection(ClientStream::new(inside), api.router()));
    relay(client, outside).await?;
    let _ = serving.await;
    Ok(())
}

/// Copies both directions until the answer is complete or the client has gone.
///
/// A client that has no more input says so within TLS, and still reads. One that has gone closes the TCP connection, too.
async fn relay(client: TlsStream<TcpStream>, mut server: UnixStream) -> std::io::Result<()> {
    let connection = std::os::fd::AsFd::as_fd(client.get_ref().0).try_clone_to_owned()?;
    let connection = TcpStream::from_std(connection.into())?;
    let (mut input, mut output) = split(client);
    let (mut answer, mut request) = server.split();
    let requests = async {
        if copy(&mut input, &mut request).await.is_ok() {
            let _ = request.shutdown().await;
            let _ = connection.peek(&mut [0]).await;
            // It may have closed only its half of that as well.
            tokio::time::sleep(LAST_ANSWER_TIMEOUT).await;
        }
    };
    let answers = async {
        let _ = copy(&mut answer, &mut output).await;
        let _ = output.shutdown().await;
    };
    tokio::select! {
        () = requests => {}
        () = answers => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::path::Path;

    use orch_api::client::Client;
    use orch_api::tls::{Trust, client_config};
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
    use tokio::io::AsyncReadExt;

    use super::*;

    /// Writes a CA and a certificate of it for this host.
    fn certificates(folder: &Path) -> DockerTcp {
        let mut authority = CertificateParams::new(Vec::new()).unwrap();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority =
            CertifiedIssuer::self_signed(authority, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let own = CertificateParams::new(vec!["localhost".to_owned()]).unwrap().signed_by(&key, &authority).unwrap();
        let write = |name: &str, text: String| {
            std::fs::write(folder.join(name), text).unwrap();
            folder.join(name)
        };
        DockerTcp {
            address: String::new(),
            ca: write("ca.pem", authority.pem()),
            certificate: write("cert.pem", own.pem()),
            key: write("key.pem", key.serialize_pem()),
        }
    }

    async fn ping(port: u16, trusted: &Credentials, own: Option<&Credentials>) -> std::io::Result<String> {
        let config = client_config(Trust::Authorities(trusted.authorities.clone()), own).unwrap();
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        let name = "localhost".try_into().unwrap();
        let mut stream = tokio_rustls::TlsConnector::from(config).connect(name, stream).await?;
        stream.write_all(b"GET /_ping HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n").await?;
        // No more input: the answer still comes.
        stream.shutdown().await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        Ok(answer)
    }

    #[tokio::test]
    async fn only_clients_with_a_certificate_of_the_authority_are_served() {
        let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (tcp, foreign) = (certificates(folder.path()), certificates(other.path()));
        let read = |tcp: &DockerTcp| Credentials::read_files(&tcp.ca, &tcp.certificate, &tcp.key).unwrap();
        let (own, foreign) = (read(&tcp), read(&foreign));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let api = DockerApi::new(Client::unix(folder.path().join("no-agent")));
        let serving = tokio::spawn(async move { serve_tls(&listener, &tcp, &api).await });
        let answer = ping(port, &own, Some(&own)).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200 OK") && answer.ends_with("OK"), "{answer}");
        assert!(ping(port, &own, None).await.is_err());
        assert!(ping(port, &own, Some(&foreign)).await.is_err());
        serving.abort();
    }
}
