//! The servers that have one image: sessions with them, and which of them failed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::endpoint::Endpoint;
use crate::failure::Failure;
use crate::login::Logins;
use crate::session::{Session, Shared};

/// The servers of one image's blobs, the best first.
pub(crate) struct Source {
    pub(crate) shared: Arc<Shared>,
    pub(crate) endpoints: Vec<Endpoint>,
    logins: Logins,
    sessions: tokio::sync::Mutex<BTreeMap<usize, Arc<Session>>>,
    /// Servers that sent a blob with the wrong digest.
    distrusted: Mutex<Vec<usize>>,
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.endpoints.iter().map(|endpoint| &endpoint.host)).finish()
    }
}

impl Source {
    /// The servers that may be asked; there is a session with the first one.
    pub(crate) fn new(first: Session, mut endpoints: Vec<Endpoint>, logins: &Logins) -> Self {
        let local = first.endpoint.trust.loopback_name.as_deref();
        endpoints.retain(|endpoint| {
            local.map_or_else(|| endpoint.clone(), |name| endpoint.on_loopback(name)) != first.endpoint
        });
        endpoints.insert(0, first.endpoint.clone());
        let shared = Arc::clone(&first.shared);
        let sessions = tokio::sync::Mutex::new(BTreeMap::from([(0, Arc::new(first))]));
        Self { shared, endpoints, logins: logins.clone(), sessions, distrusted: Mutex::default() }
    }

    /// The session with a server, which all layers of the image share.
    pub(crate) async fn session(&self, at: usize) -> Result<Arc<Session>, Failure> {
        let mut sessions = self.sessions.lock().await;
        if let Some(session) = sessions.get(&at) {
            return Ok(Arc::clone(session));
        }
        let session = Arc::new(Session::open(&self.shared, &self.endpoints[at], &self.logins, "pull").await?);
        sessions.insert(at, Arc::clone(&session));
        Ok(session)
    }

    /// Stops using a server; returns whether there is another one.
    pub(crate) fn distrust(&self, host: &str) -> bool {
        let mut distrusted = self.distrusted.lock();
        let fresh = (0..self.endpoints.len()).filter(|at| self.endpoints[*at].host == host && !distrusted.contains(at));
        let fresh: Vec<usize> = fresh.collect();
        distrusted.extend(fresh);
        distrusted.len() < self.endpoints.len()
    }

    pub(crate) fn is_distrusted(&self, at: usize) -> bool {
        self.distrusted.lock().contains(&at)
    }
}
