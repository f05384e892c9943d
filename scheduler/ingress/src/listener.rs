//! Accepts connections, and speaks TLS and HTTP on them.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

use crate::backend::{BUFFER_BYTES, tune};
use crate::batch::Batched;
use crate::clients::Connection;
use crate::request;
use crate::server::Server;
use crate::stream::Watched;

/// The head of a request: as much as nginx takes, and enough for large cookies.
const MAX_HEAD_BYTES: u32 = 32 << 10;
/// The least that RFC 9113 recommends.
const MAX_STREAMS: u32 = 100;
/// Unread bytes of one upload by HTTP/2, which allows 40 Mbit/s at 50 ms. A connection has two such windows.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// The kernel ends a connection whose client takes no byte for this long, milliseconds.
const SEND_TIMEOUT_MS: u32 = 60_000;
/// After a failed accept(2): the host has no descriptors or no memory.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(10);

/// A copy of a listening socket for the runtime. Accepted sockets inherit its options.
pub(crate) fn prepare(socket: &std::net::TcpListener) -> io::Result<TcpListener> {
    tune(socket)?;
    setsockopt(socket, sockopt::TcpUserTimeout, &SEND_TIMEOUT_MS)?;
    TcpListener::from_std(socket.try_clone()?)
}

pub(crate) async fn accept(server: &'static Server, listener: TcpListener, is_tls: bool) {
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        // The address of a copy never answers from the original.
        if stream.local_addr().is_ok_and(|local| !orch_spec::copy::is_copy_address(local.ip()))
            && let Ok(stream) = stream.into_std()
        {
            let _inside = server.workers.next().enter();
            let connection = server.clients.admit(peer.ip(), is_tls);
            connection.spawn(greet(server, Arc::clone(&connection), stream));
        }
    }
}

/// The later steps are boxed, so that a silent connection takes little memory.
async fn greet(server: &'static Server, connection: Arc<Connection>, stream: std::net::TcpStream) -> io::Result<()> {
    let (stream, mut first) = (TcpStream::from_std(stream)?, [0; 3]);
    stream.peek(&mut first).await?;
    if connection.is_tls {
        let stream = Box::pin(server.tls.accept(stream)).await.map(Box::new)?;
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        Box::pin(speak(server, connection, stream, is_http2)).await
    } else {
        Box::pin(speak(server, connection, stream, first == *b"PRI")).await
    }
    .map_err(io::Error::other)
}

async fn speak(
    server: &'static Server,
    connection: Arc<Connection>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    is_http2: bool,
) -> hyper::Result<()> {
    let own = Arc::clone(&connection);
    // Boxed, since hyper and each step would copy them.
    let service = service_fn(move |request| Box::pin(request::answer(server, Arc::clone(&own), Box::new(request))));
    if !is_http2 {
        let mut http = http1::Builder::new();
        http.header_read_timeout(None)
            .max_buf_size(BUFFER_BYTES)
            .max_header_size(MAX_HEAD_BYTES as usize)
            .title_case_headers(true);
        return http.serve_connection(TokioIo::new(Watched::new(stream, connection)), service).with_upgrades().await;
    }
    let mut http = http2::Builder::new(TokioExecutor::new());
    http.max_concurrent_streams(MAX_STREAMS).max_header_list_size(MAX_HEAD_BYTES).max_send_buf_size(BUFFER_BYTES);
    // A browser that leaves a page resets all of its streams at once.
    http.max_pending_accept_reset_streams(MAX_STREAMS as usize);
    http.initial_stream_window_size(STREAM_WINDOW_BYTES).initial_connection_window_size(2 * STREAM_WINDOW_BYTES);
    let mut serving = pin!(http.serve_connection(TokioIo::new(Batched::new(stream)), service));
    tokio::select! {
        biased;
        result = &mut serving => return result,
        () = connection.watch.leave.notified() => serving.as_mut().graceful_shutdown(),
    }
    serving.await
}
