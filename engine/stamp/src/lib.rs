//! What a copy of a volume says about itself, and what may be done with it.
//!
//! The disks are the truth about data. Each copy has a [`Stamp`] beside its files. Nodes report their stamps, and the control plane's record
//! ([`Expected`]) follows them. The engine, the agent, the state machine and the simulator all decide with the functions here.
//!
//! Two rules make stamps comparable. Only a [`Phase::Live`] copy is written to. A generation becomes live only after the one before it was
//! handed over. So a live copy has every write of the copies with its id that are incoming or handed over, unless their generation is higher.
#![forbid(unsafe_code)]

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The identity and the age of a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The same for all copies that moves have made of one volume. A copy that a person chooses gets a new one.
    pub id: String,
    /// Grows by one with each move.
    pub generation: u64,
    /// Whether containers may use it.
    pub phase: Phase,
}

/// The part that a copy plays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Containers use it.
    Live,
    /// A move has copied it here. No container has written to it.
    Incoming,
    /// A move has copied it to another node, which continues it.
    HandedOver {
        /// That node's id.
        to: String,
    },
    /// It may have writes that no other copy has. Only a person uses or removes it.
    Aside,
}

impl Phase {
    /// Its name in messages and answers.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Live => "live",
            Self::Incoming => "incoming",
            Self::HandedOver { .. } => "handed_over",
            Self::Aside => "aside",
        }
    }

    /// The stamp of a copy that is ordered to take this phase; `None` = it needs no change.
    pub fn retire(&self, copy: &LocalCopy) -> Option<Stamp> {
        let stamp = copy.stamp().filter(|stamp| stamp.phase != *self && (stamp.is_live() || *self == Self::Aside))?;
        Some(stamp.with(self.clone()))
    }
}

impl Stamp {
    /// The stamp of data that has no other copy.
    pub fn first(id: String) -> Self {
        Self { id, generation: 1, phase: Phase::Live }
    }

    /// The same data in another phase.
    #[must_use]
    pub fn with(&self, phase: Phase) -> Self {
        Self { phase, ..self.clone() }
    }

    /// Whether containers use this copy.
    pub fn is_live(&self) -> bool {
        self.phase == Phase::Live
    }

    /// What this copy proves to other nodes; only a live one proves anything.
    pub fn proof(&self) -> Option<Proof> {
        self.is_live().then(|| Proof { id: self.id.clone(), generation: self.generation })
    }

    /// Whether the copy that another node has shown has all writes of this one.
    pub fn is_covered_by(&self, proof: &Proof) -> bool {
        let is_unchanged = matches!(self.phase, Phase::Incoming | Phase::HandedOver { .. });
        is_unchanged && self.id == proof.id && self.generation <= proof.generation
    }

    /// The stamp of this copy once a container may write to it outside of the control plane's record; `None` = it needs no change.
    pub fn before_write(&self) -> Option<Self> {
        matches!(self.phase, Phase::Incoming | Phase::HandedOver { .. }).then(|| self.with(Phase::Aside))
    }
}

/// A live copy that a node has just shown. Written as `ID.GENERATION`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    id: String,
    generation: u64,
}

impl Proof {
    /// The stamp of a copy that a move makes of it.
    pub fn incoming(&self) -> Stamp {
        Stamp { id: self.id.clone(), generation: self.generation, phase: Phase::Incoming }
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.id, self.generation)
    }
}

impl FromStr for Proof {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.rsplit_once('.').and_then(|(id, generation)| Some((id, generation.parse().ok()?)));
        let (id, generation) = parts.ok_or_else(|| format!("`{text}` is not of the form ID.GENERATION"))?;
        Ok(Self { id: id.to_owned(), generation })
    }
}

/// What a node has under the name of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalCopy {
    /// Nothing.
    #[default]
    Missing,
    /// A folder that has never had data.
    Blank,
    /// Data.
    Stamped(Stamp),
}

impl LocalCopy {
    /// Its stamp, if it has data.
    pub fn stamp(&self) -> Option<&Stamp> {
        match self {
            Self::Stamped(stamp) => Some(stamp),
            Self::Missing | Self::Blank => None,
        }
    }

    /// Its stamp, if containers use it.
    pub fn live(&self) -> Option<&Stamp> {
        self.stamp().filter(|stamp| stamp.is_live())
    }
}

/// The copy that the control plane expects on the node of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expected {
    /// [`Stamp::id`].
    pub id: String,
    /// The lowest [`Stamp::generation`].
    pub generation: u64,
    /// How the node comes by it.
    pub claim: Claim,
}

/// How a node comes by the expected copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Claim {
    /// It creates the volume, or takes a blank or live one.
    First,
    /// It takes whichever copy it has, because a person has chosen that.
    Chosen,
    /// It waits until the former node has handed its copy over.
    Handover,
    /// It takes the incoming copy of the generation before.
    Arrived,
    /// It has reported the copy. Nothing is created or taken any more.
    Confirmed,
}

impl Expected {
    /// Data that begins now.
    pub fn new(id: String, claim: Claim) -> Self {
        Self { id, generation: 1, claim }
    }

    /// The data of a copy that a node has reported.
    pub fn confirmed(stamp: &Stamp) -> Self {
        Self { id: stamp.id.clone(), generation: stamp.generation, claim: Claim::Confirmed }
    }

    /// Whether a copy of any phase is this data, or a later generation of it.
    pub fn is_reached_by(&self, stamp: &Stamp) -> bool {
        stamp.id == self.id && stamp.generation >= self.generation
    }

    /// Whether this is the expected copy.
    pub fn is_met_by(&self, copy: &LocalCopy) -> bool {
        copy.live().is_some_and(|stamp| self.is_reached_by(stamp))
    }

    /// Whether a task may start on a copy. It waits for the confirmation, so that the record knows of all data that was ever written.
    pub fn allows_start(&self, copy: &LocalCopy) -> bool {
        self.claim == Claim::Confirmed && self.is_met_by(copy)
    }

    /// The stamp that the node gives its copy, which it creates when missing; `None` = it changes nothing.
    pub fn take(&self, copy: &LocalCopy) -> Option<Stamp> {
        let takes = match (self.claim, copy) {
            (Claim::First | Claim::Chosen, LocalCopy::Blank) | (Claim::First, LocalCopy::Missing) => true,
            (Claim::First, LocalCopy::Stamped(stamp)) => stamp.is_live() && stamp.id != self.id,
            (Claim::Chosen, LocalCopy::Stamped(stamp)) => stamp.id != self.id,
            (Claim::Arrived, LocalCopy::Stamped(stamp)) => {
                stamp.phase == Phase::Incoming && stamp.id == self.id && stamp.generation + 1 == self.generation
            }
            _ => false,
        };
        takes.then(|| Stamp { id: self.id.clone(), generation: self.generation, phase: Phase::Live })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(id: &str, generation: u64, phase: Phase) -> Stamp {
        Stamp { id: id.to_owned(), generation, phase }
    }

    fn handed_over() -> Phase {
        Phase::HandedOver { to: "b".to_owned() }
    }

    #[test]
    fn only_an_unchanged_copy_of_the_same_data_is_covered() {
        let proof: Proof = stamp("x", 2, Phase::Live).proof().unwrap().to_string().parse().unwrap();
        for (own, is_covered) in [
            (stamp("x", 1, handed_over()), true),
            (stamp("x", 2, Phase::Incoming), true),
            (stamp("x", 3, Phase::Incoming), false),
            (stamp("y", 1, handed_over()), false),
            (stamp("x", 1, Phase::Live), false),
            (stamp("x", 1, Phase::Aside), false),
        ] {
            assert_eq!(own.is_covered_by(&proof), is_covered, "{own:?}");
        }
        assert_eq!(stamp("x", 2, Phase::Incoming).proof(), None);
    }

    #[test]
    fn each_claim_takes_only_its_copies() {
        let copies = [
            ("missing", LocalCopy::Missing),
            ("blank", LocalCopy::Blank),
            ("other", LocalCopy::Stamped(stamp("y", 1, Phase::Live))),
            ("aside", LocalCopy::Stamped(stamp("y", 1, Phase::Aside))),
            ("incoming", LocalCopy::Stamped(stamp("x", 1, Phase::Incoming))),
            ("handed-over", LocalCopy::Stamped(stamp("x", 1, handed_over()))),
        ];
        for (claim, wanted) in [
            (Claim::First, "missing blank other"),
            (Claim::Chosen, "blank other aside"),
            (Claim::Handover, ""),
            (Claim::Arrived, "incoming"),
            (Claim::Confirmed, ""),
        ] {
            let expected = Expected { id: "x".to_owned(), generation: 2, claim };
            let taken = copies.iter().filter(|(_, copy)| expected.take(copy).is_some()).map(|(name, _)| *name);
            assert_eq!(taken.collect::<Vec<_>>().join(" "), wanted, "{claim:?}");
        }
    }
}
