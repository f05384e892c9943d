//! The kinds of changes for the worse, and what counts as an announcement of one.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A writable mount sees other data, or is gone.
    OtherData,
    /// A mount sees its data without the last writes.
    LostWrites,
    /// A second stack writes to a volume or folder.
    SecondWriter,
    FormerSecret,
    /// A port opens to more addresses, or comes back by a way back.
    OpenPort,
    /// Requests reach a service without a restriction that they had.
    OpenRoute,
    /// A published port leads past the restrictions of a route.
    Bypass,
    WayOut,
    HostRight,
    /// A completed tool runs again.
    Rerun,
    /// A stopped or completed service starts, and no request has covered it.
    UnaskedStart,
    /// A copy runs a job of its original by the schedule.
    CopyActs,
    LessProtection,
    /// A snapshot of another stack is gone.
    LostSnapshot,
    /// After a drain, the loss of a node or `down` and `up`, a mount has its former source and other data. No announcement excuses it.
    Stranded,
    /// An `up` that was possible before `down` is refused after it.
    LockedOut,
    /// A dry run differs from its request.
    WrongDryRun,
    /// An ordinary release has a warning.
    Noise,
    /// A consequence was announced, and has not happened.
    FalseAlarm,
}

impl Kind {
    /// The kinds that the seeds reach, and that the product lets happen with an announcement.
    pub(super) const ANNOUNCED: [Self; 9] = [
        Self::OtherData,
        Self::LostWrites,
        Self::OpenPort,
        Self::OpenRoute,
        Self::Bypass,
        Self::WayOut,
        Self::HostRight,
        Self::Rerun,
        Self::LessProtection,
    ];

    /// An announcement has one of these, so that a sentence on another matter of the same service does not count.
    fn topics(self) -> &'static [&'static str] {
        match self {
            Self::OtherData => &[
                "in place of its data",
                "stays behind",
                "no longer has",
                "no longer finds",
                "has left",
                "does not move",
                "empty",
            ],
            Self::LostWrites => &["has lost", "goes back"],
            Self::SecondWriter => &["writes to"],
            Self::FormerSecret => &["former content", "lacks the present content"],
            Self::OpenPort => &["opens"],
            Self::OpenRoute => &["loses its login", "loses its `allow`"],
            Self::Bypass => &["without the restrictions"],
            Self::WayOut => &["`x-egress`", "`internal`"],
            Self::HostRight => &["right on its host"],
            Self::Rerun => &["runs again"],
            Self::UnaskedStart => &["runs again", "and starts"],
            Self::CopyActs => &["schedule"],
            Self::LessProtection => &[" end", "no snapshot", "no longer have", "loses its replica"],
            Self::LostSnapshot => &["replaces the snapshot"],
            Self::Stranded | Self::LockedOut | Self::WrongDryRun | Self::Noise | Self::FalseAlarm => &[],
        }
    }
}

/// Where something has got worse.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// In a container.
    Path(String),
    /// A folder or a volume.
    Source(String),
    /// Of the host.
    Port(u16),
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Path(text) | Self::Source(text) => text.fmt(f),
            Self::Port(port) => port.fmt(f),
        }
    }
}

/// An announcement must be about one of these services, and one of these places.
pub(super) struct Subject {
    pub(super) services: Vec<String>,
    pub(super) places: Vec<Place>,
}

/// A change for the worse.
pub(super) struct Worse {
    pub(super) kind: Kind,
    pub(super) text: String,
    /// An announcement has one of these.
    pub(super) names: Vec<String>,
    /// The announcements after this step count. A change may take effect long after its request, as when the service is stopped.
    pub(super) since: usize,
    /// For a mount and a port.
    pub(super) subject: Option<Subject>,
}

impl Worse {
    /// One that no announcement excuses.
    pub(super) fn fault(kind: Kind, text: String) -> Self {
        Self { kind, text, names: Vec::new(), since: 0, subject: None }
    }

    pub(super) fn is_named_in(&self, sentence: &str) -> bool {
        let has_topic = self.kind.topics().iter().any(|topic| sentence.contains(topic));
        has_topic && self.names.iter().any(|name| sentence.contains(name))
    }
}
