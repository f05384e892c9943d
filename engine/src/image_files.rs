//! Which files of a volume came from an image, and whether those of another image may replace them.
//!
//! A [`record`] beside the volume's data has a [`listing`] of these files, with digests. So it holds for each copy of the data, and a record
//! that is outdated can only keep files. [`origin`] tells without a walk whether two images have the same files, and [`verdict`] decides.

pub(crate) mod listing;
pub(crate) mod origin;
pub(crate) mod record;
pub(crate) mod verdict;
pub(crate) mod written;

use std::io;
use std::path::PathBuf;

use self::origin::Origin;
use crate::holds::Holder;

/// Why a volume hides files that the image of its container has got.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// The volume has a name.
    Named,
    /// A container has changed, removed or added this path of the volume.
    Written(PathBuf),
    /// No record says where the files of the volume came from.
    Unobserved,
    /// This one has the volume in use. The next start tries again.
    InUse(Holder),
    /// The files could not be compared or replaced. The next start tries again.
    Failed(String),
}

/// A volume that hides files of the image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hiding {
    /// The name of the volume.
    pub volume: String,
    /// Where the container mounts it.
    pub target: String,
    /// Why it keeps its files.
    pub obstacle: Obstacle,
}

/// The image of a container that is about to start with a volume.
pub(crate) struct Offer<'o> {
    pub(crate) origin: Origin,
    /// When the image was built, ns since 1970.
    pub(crate) built: Option<i64>,
    /// The container mounts the volume by its name.
    pub(crate) is_by_name: bool,
    /// The layers to mount. In copy storage that is work.
    pub(crate) layers: &'o dyn Fn() -> io::Result<Vec<PathBuf>>,
    /// Another container that runs with the volume, or is about to.
    pub(crate) user: &'o dyn Fn() -> Option<Holder>,
}

/// What has become of a volume.
pub(crate) enum Outcome {
    /// There is nothing to do or to say.
    Unchanged,
    /// It has the newer files. The former ones may wait at this path for their deletion.
    Replaced(Option<PathBuf>),
    Hides(Obstacle),
}
