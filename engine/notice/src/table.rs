//! The kinds, by subject.

/// Makes the function of each row, and `KINDS`. A row has its level, `once` or `repeats`, its name, its facts with the subject first, and its
/// sentence. That of a problem ends with `=>` and its next step.
macro_rules! kinds {
    (@repeats once) => { false };
    (@repeats repeats) => { true };
    (@kind $level:ident $repeats:ident $name:ident $text:literal $($next:literal)?) => {
        $crate::Kind {
            name: stringify!($name),
            level: $crate::Level::$level,
            repeats: kinds!(@repeats $repeats),
            template: $text,
            next_step: concat!($($next)?),
        }
    };
    (@next) => { String::new() };
    (@next $next:literal) => { format!($next) };
    ($($level:ident $repeats:ident $name:ident($($fact:ident),*) $text:literal $(=> $next:literal)?;)*) => {
        pub(super) const KINDS: &[$crate::Kind] = &[$(kinds!(@kind $level $repeats $name $text $($next)?)),*];

        $(
            #[doc = concat!("```text\n", $text, "\n```")]
            pub fn $name($($fact: &dyn std::fmt::Display),*) -> $crate::Notice {
                let kind = &kinds!(@kind $level $repeats $name $text $($next)?);
                $crate::Notice::new(kind, format!($text), kinds!(@next $($next)?))
            }
        )*
    };
}

mod cluster;
mod command;
mod docker;
mod host;
mod image;
mod log;
mod network;
mod problem;
mod service;
mod snapshot;
mod volume;

pub use self::cluster::*;
pub use self::command::*;
pub use self::docker::*;
pub use self::host::*;
pub use self::image::*;
pub use self::log::*;
pub use self::network::*;
pub use self::problem::*;
pub use self::service::*;
pub use self::snapshot::*;
pub use self::volume::*;
use crate::Kind;

/// The title and the kinds of each subject.
pub const SUBJECTS: &[(&str, &[Kind])] = &[
    ("Problems", problem::KINDS),
    ("Services and releases", service::KINDS),
    ("Images and builds", image::KINDS),
    ("Networks and routes", network::KINDS),
    ("Volumes and folders", volume::KINDS),
    ("Snapshots and backups", snapshot::KINDS),
    ("Logs, reports and copied files", log::KINDS),
    ("The cluster", cluster::KINDS),
    ("The host", host::KINDS),
    ("Options and connections", command::KINDS),
    ("Differences from Docker, Compose and Swarm", docker::KINDS),
];
