//! The kinds of runs, and their names in `ORCH_SIM`, such as `Safety+Nodes`.

use std::fmt;
use std::str::FromStr;

/// The goal of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// No property is ever violated, and everything recovers after the last fault.
    Safety,
    /// A healthy majority makes progress.
    Liveness,
}

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Kind {
    pub(crate) mode: Mode,
    /// There are nodes with agents beside the managers.
    pub(crate) nodes: bool,
    /// The nodes run jobs, too.
    pub(crate) jobs: bool,
    /// Managers get other addresses.
    pub(crate) moves: bool,
    /// Managers run different versions of orch, and are upgraded.
    pub(crate) versions: bool,
    /// The nodes run services that never run twice, and are cut off for longer.
    pub(crate) leases: bool,
    /// The disks of nodes fail, their hosts stand still, and the clocks of managers are wrong.
    pub(crate) unattended: bool,
}

impl Kind {
    pub(crate) const SAFETY: Self = Self {
        mode: Mode::Safety,
        nodes: false,
        jobs: false,
        moves: false,
        versions: false,
        leases: false,
        unattended: false,
    };
    pub(crate) const LIVENESS: Self = Self { mode: Mode::Liveness, ..Self::SAFETY };
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.mode)?;
        let extras = [
            ("Nodes", self.nodes),
            ("Jobs", self.jobs),
            ("Moves", self.moves),
            ("Versions", self.versions),
            ("Leases", self.leases),
            ("Unattended", self.unattended),
        ];
        for (name, is_set) in extras {
            if is_set {
                write!(f, "+{name}")?;
            }
        }
        Ok(())
    }
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut kind = Self::SAFETY;
        for (place, word) in text.split('+').enumerate() {
            match (place, word) {
                (0, "Safety") => {}
                (0, "Liveness") => kind.mode = Mode::Liveness,
                (1.., "Nodes") => kind.nodes = true,
                (1.., "Jobs") => kind.jobs = true,
                (1.., "Moves") => kind.moves = true,
                (1.., "Versions") => kind.versions = true,
                (1.., "Leases") => kind.leases = true,
                (1.., "Unattended") => kind.unattended = true,
                _ => return Err(format!("`{word}` in `{text}` is no kind of run")),
            }
        }
        Ok(kind)
    }
}
