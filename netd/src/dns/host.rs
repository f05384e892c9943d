//! The host's DNS servers, from its `resolv.conf`, which is read again after changes.

use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use super::cache::Upstreams;
use super::resolv_conf::{self, ResolvConf};
use super::table::Server;

/// How often the file is checked for changes while queries arrive. One `stat` a second costs nothing and, unlike a watch, also works if the
/// file is replaced, removed, or a link whose target changes.
const RESOLV_CONF_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of bytes to read.
const MAX_RESOLV_CONF_BYTES: u64 = 64 << 10;

/// Identifies a version of the file: device, inode, modification time, size.
type Stamp = (u64, u64, i64, i64, u64);

/// The host's servers.
#[derive(Debug)]
pub(crate) struct HostServers {
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    checked: Option<Instant>,
    stamp: Option<Stamp>,
    upstreams: Arc<Upstreams>,
    ndots: u32,
}

impl HostServers {
    pub(crate) fn new(path: PathBuf) -> HostServers {
        HostServers { path, state: Mutex::default() }
    }

    /// The servers in the file, at most a second old.
    pub(crate) fn upstreams(&self) -> Arc<Upstreams> {
        self.current().upstreams.clone()
    }

    /// The file's option `ndots`; 0 if it is missing, as in the files of containers.
    pub(crate) fn ndots(&self) -> u32 {
        self.current().ndots
    }

    fn current(&self) -> MutexGuard<'_, State> {
        let now = Instant::now();
        let mut state = self.state.lock();
        let is_first = state.checked.is_none();
        if state.checked.is_none_or(|checked| now.duration_since(checked) >= RESOLV_CONF_CHECK_INTERVAL) {
            state.checked = Some(now);
            let stamp = fs::metadata(&self.path).ok().map(|m| (m.dev(), m.ino(), m.mtime(), m.mtime_nsec(), m.size()));
            if is_first || stamp != state.stamp {
                state.stamp = stamp;
                let conf = self.read();
                let servers = conf.servers().into_iter().map(|address| Server { address, inside: false }).collect();
                tracing::info!(path = %self.path.display(), ?servers, "read the host's DNS servers");
                state.upstreams = Arc::new(Upstreams { servers, sandbox: None });
                state.ndots = resolv_conf::ndots(&conf.options).unwrap_or(0);
            }
        }
        state
    }

    /// The file's content; empty if it cannot be read.
    pub(crate) fn read(&self) -> ResolvConf {
        let mut text = Vec::new();
        if let Err(error) =
            fs::File::open(&self.path).and_then(|file| file.take(MAX_RESOLV_CONF_BYTES).read_to_end(&mut text))
        {
            tracing::warn!(path = %self.path.display(), %error, "failed to read the host's DNS servers");
        }
        ResolvConf::parse(&String::from_utf8_lossy(&text))
    }
}
