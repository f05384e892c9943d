//! What the product has said in a step. A consequence counts by its fields, and only a plain warning by its words.

use orch_core::Consequence;

use super::worse::{Kind, Place, Worse};

pub(super) struct Said {
    pub(super) step: usize,
    pub(super) sentence: String,
    pub(super) consequence: Option<Consequence>,
}

/// What a consequence says will get worse, for the kinds that have a path or a port.
pub(super) struct Claim {
    pub(super) kind: Kind,
    pub(super) service: String,
    /// `None` = any place of the service.
    pub(super) places: Option<Vec<Place>>,
    /// The product says that it will happen, and not only that it may.
    pub(super) is_certain: bool,
}

impl Claim {
    pub(super) fn of(consequence: &Consequence) -> Option<Self> {
        use Consequence as C;
        let at = |path: &str| Place::Path(path.to_owned());
        let on = |port: &orch_core::OpenPort| Some(vec![Place::Port(port.published.as_ref()?.parse().ok()?)]);

        let (kind, places, is_certain) = match consequence {
            // Its data has only another path, or its image may declare the volume.
            C::LostMount { path, moved_to: Some(_), .. } => (Kind::OtherData, Some(vec![at(path)]), false),
            C::OtherData { path, .. } | C::LostMount { path, .. } => (Kind::OtherData, Some(vec![at(path)]), true),
            C::RenamedVolume { path, .. } | C::MovedImageVolume { path, .. } | C::CoveredByMemory { path, .. } => {
                (Kind::OtherData, Some(vec![at(path)]), false)
            }
            C::LeftVolume { paths, .. } => (Kind::OtherData, Some(paths.iter().map(|path| at(path)).collect()), false),
            C::StayingVolume { paths, .. } | C::EmptyVolume { paths, .. } => {
                (Kind::OtherData, Some(paths.split(", ").map(at).collect()), false)
            }
            C::OtherNode { folder, .. } | C::LeftFolder { folder, .. } | C::GoneFolder { folder, .. } => {
                (Kind::OtherData, Some(vec![Place::Source(folder.clone())]), false)
            }
            C::RemovedService { .. } | C::BecomesGlobal { .. } | C::InheritsFromGlobal { .. } => {
                (Kind::OtherData, None, false)
            }
            C::WiderPort { port, .. } => (Kind::OpenPort, on(port), true),
            C::NewPort { port, .. } => (Kind::OpenPort, on(port), false),
            C::UnguardedPort { port, .. } => (Kind::Bypass, on(port), false),
            _ => return None,
        };
        Some(Self { kind, service: consequence.service()?.clone(), places, is_certain })
    }

    pub(super) fn covers(&self, worse: &Worse) -> bool {
        let Some(subject) = &worse.subject else { return false };
        let is_at_place = self.places.as_ref().is_none_or(|places| places.iter().any(|it| subject.places.contains(it)));
        self.kind == worse.kind && subject.services.contains(&self.service) && is_at_place
    }
}

impl Said {
    pub(super) fn announces(&self, worse: &Worse) -> bool {
        let Some(subject) = &worse.subject else { return worse.is_named_in(&self.sentence) };
        if let Some(consequence) = &self.consequence {
            return Claim::of(consequence).is_some_and(|claim| claim.covers(worse));
        }

        let words: Vec<&str> = self.sentence.split([' ', ',', ';']).collect();
        worse.is_named_in(&self.sentence)
            && subject.places.iter().any(|place| words.contains(&place.to_string().as_str()))
    }
}
