//! One network namespace that is created ahead, with the rules of its DNS.
//!
//! Only a descriptor holds it: nothing on the host shows it, and it ends with this process. A sandbox that takes it never returns it.

use std::io;
use std::sync::Mutex;

use nix::sched::{CloneFlags, unshare};

use crate::lock::lock;
use crate::namespace::Namespace;
use crate::{dns, sysctl};

#[derive(Debug, Default)]
pub(crate) struct Spare(Mutex<Option<Namespace>>);

impl Spare {
    /// Moves the calling thread into a namespace that nothing has used.
    pub(crate) fn enter_new(&self) -> io::Result<()> {
        sysctl::note_namespace();
        let spare = lock(&self.0).take();
        spare.map_or_else(|| Ok(unshare(CloneFlags::CLONE_NEWNET)?), |spare| spare.enter())
    }

    /// Creates the namespace if there is none. After a failure the next sandbox creates its own.
    pub(crate) fn fill(&self, host: &Namespace) {
        let create = || {
            host.enter().ok()?;
            unshare(CloneFlags::CLONE_NEWNET).ok()?;
            dns::nat::install().ok()?;
            Namespace::current().ok()
        };
        let mut spare = lock(&self.0);
        if spare.is_none() {
            let thread = std::thread::Builder::new().name("netd-spare".into());
            *spare = std::thread::scope(|scope| thread.spawn_scoped(scope, create).ok()?.join().ok()?);
        }
    }

    pub(crate) fn clear(&self) {
        *lock(&self.0) = None;
    }
}
