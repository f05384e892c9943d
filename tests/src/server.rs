//! Servers of other projects on a host.

use std::process::{Child, Command, Stdio};

use crate::host::Host;
use crate::machine::Place;

/// A server on a host, which ends with this value.
#[derive(Debug)]
pub struct Server(Child);

impl Server {
    /// Starts it in the host's folder.
    ///
    /// # Panics
    /// When its program is missing.
    pub fn start(host: &Host, command: &mut Command) -> Self {
        command.env_clear().env("PATH", "/usr/bin:/bin").env("HOME", host.folder()).current_dir(host.folder());
        command.env("TMPDIR", "/run").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Self(host.inside(Place::Host, || command.spawn()).expect("tests/setup installs the program"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
