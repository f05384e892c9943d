//! The one table: what becomes of a consequence, by its kind and by who has asked for it.

use crate::consequence::{Consequence, Store};
use crate::plan::Audience;

/// Who has asked for a consequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asked {
    /// The user, in so many words: by a line of the file, the name of a service or a flag.
    Stated,
    /// The request cannot do without it: a restore replaces data, and a way back leaves a failed release.
    Implied,
    /// No one: it is a side effect of a way back, a new secret or an automatic update.
    No,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handling {
    /// It happens, and the request itself says all about it.
    Expected,
    /// It happens, and is printed first.
    Announce,
    /// The same, and it is a problem until a person confirms it.
    Confirm,
    /// It does not happen: the present value stays. If that is not possible, as `Confirm`.
    Keep,
    /// The request is refused.
    Refuse,
}

pub(crate) fn handling(consequence: &Consequence, asked: Asked, audience: Audience) -> Handling {
    match (for_person(consequence, asked), audience) {
        (Handling::Announce, Audience::NoOne) => Handling::Confirm,
        (Handling::Announce | Handling::Confirm, Audience::Pipeline) => Handling::Refuse,
        (handling, _) => handling,
    }
}

fn for_person(consequence: &Consequence, asked: Asked) -> Handling {
    use Consequence as C;
    use Handling::{Announce, Confirm, Expected, Keep, Refuse};
    let [stated, implied, unasked] = match consequence {
        // Other or empty data in place of present data is never a mere warning.
        C::OtherData { .. } | C::OtherNode { .. } | C::RenamedVolume { .. } => [Confirm, Announce, Refuse],
        C::GoneFolder { .. } | C::SharedData { is_its_own: true, .. } => [Confirm, Confirm, Confirm],
        C::NewRoute { .. } | C::WritablePath { .. } => [Expected, Expected, Announce],
        C::HostRight { is_new: true, .. } => [Expected, Announce, Confirm],
        // The image may still declare that volume.
        C::LostMount { store: Store::Anonymous, .. } => [Announce, Announce, Confirm],
        C::LostMount { .. } | C::CoveredByMemory { .. } => [Confirm, Announce, Confirm],
        C::LeftVolume { .. } | C::LeftFolder { .. } | C::MovedImageVolume { .. } | C::LostWrites { .. } => {
            [Confirm, Confirm, Confirm]
        }
        C::RemovedService { .. } | C::FormerSecret { .. } => [Expected, Announce, Announce],
        // A way back takes the hosts of the release that it leaves with it.
        C::LostHost { .. } => [Announce, Expected, Expected],
        C::OpenPath { .. } => [Announce, Announce, Keep],
        C::SharedData { .. }
        | C::SharedByReplicas { .. }
        | C::WiderPort { .. }
        | C::UnguardedPort { .. }
        | C::UnguardedRoute { .. }
        | C::WayOut { .. }
        | C::HostRight { .. }
        | C::LessProtection(_) => [Announce, Announce, Confirm],
        C::UnpublishedPort { .. } | C::TwoWriters { .. } | C::OtherCheckout { .. } | C::Unknown(_) => {
            [Announce, Announce, Announce]
        }
        // A replica that does move is a problem of its own then.
        C::StayingVolume { .. } | C::EmptyVolume { .. } | C::BecomesGlobal { .. } | C::InheritsFromGlobal { .. } => {
            [Announce, Announce, Announce]
        }
        C::NewPort { .. } | C::SharedNetwork { .. } | C::Unattended { .. } => [Expected, Announce, Confirm],
        C::RunsAgain { is_tool: true, .. } => [Announce, Announce, Keep],
        C::RunsAgain { is_tool: false, .. } => [Expected, Announce, Keep],
        C::Starts { .. } => [Expected, Announce, Keep],
    };
    match asked {
        Asked::Stated => stated,
        Asked::Implied => implied,
        Asked::No => unasked,
    }
}
