//! TCP ports of the agent.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpListener;

/// Delay before binding an unavailable address again.
const BIND_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Retries until the address is available: it may be configured after the agent has started.
pub(super) async fn bind(address: SocketAddr) -> TcpListener {
    let mut logged = false;
    loop {
        match TcpListener::bind(address).await {
            Ok(socket) => return socket,
            Err(error) if !std::mem::replace(&mut logged, true) => {
                tracing::warn!(%address, %error, "cannot listen at this address yet, will retry");
            }
            Err(_) => {}
        }
        tokio::time::sleep(BIND_RETRY_DELAY).await;
    }
}
