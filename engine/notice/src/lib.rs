//! The table of all warnings, notes and problems. A function of this crate makes each of them from its subject and facts, so its sentence
//! and next step stand in one place. The manual's list of messages is generated from the table.
//!
//! Mistakes in a stack file or Dockerfile are no notices: they have a place in that file, and tables of their own.
//!
//! A notice earns its row by these rules:
//!
//! - It states what orch has checked, in the words of a user of Compose.
//! - It concerns something that the user's stack has. Other facts of a host belong to `system doctor`.
//! - It is not what the user has just asked for, or what a guide says to do.
//! - One cause gets one notice.
//! - Its next step works as it is typed. One for a deployed stack has `-p`, so it works in any folder.

#![forbid(unsafe_code)]

mod notice;
mod shell;
mod table;

pub use self::notice::{Kind, Level, Notice};
pub use self::shell::shell_word;
pub use self::table::*;
