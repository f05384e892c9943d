//! A notice and its kind.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// How much attention a kind asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// Nothing is wrong. `-q` silences it.
    Note,
    /// The command does not do all that its user may expect.
    Warning,
    /// A host or stack needs a person. `status` lists it, and receivers of notifications get it.
    Problem,
}

/// A row of the table.
#[derive(Debug, PartialEq, Eq)]
pub struct Kind {
    /// The name of the function that makes it.
    pub name: &'static str,
    pub level: Level,
    /// The same command says it again for as long as its cause lasts. Otherwise only the command that makes it true says it.
    pub repeats: bool,
    /// The sentence, with its facts in braces.
    pub template: &'static str,
    /// The next step of a problem. Other kinds have theirs in the sentence.
    pub next_step: &'static str,
}

/// The kind of a notice that another process has made.
const RELAYED: Kind = Kind { name: "relayed", level: Level::Warning, repeats: true, template: "", next_step: "" };

/// One warning, note or problem. The API and the log have only its sentence, so notices are compared by that.
#[derive(Clone)]
pub struct Notice {
    kind: &'static Kind,
    text: String,
    next_step: String,
}

impl Notice {
    pub(crate) fn new(kind: &'static Kind, text: String, next_step: String) -> Self {
        Self { kind, text, next_step }
    }

    /// A warning whose sentence comes from another process, or from the frozen rules of a former release. A tidy rule lists the callers.
    pub fn relayed(text: impl Into<String>) -> Self {
        Self::new(&RELAYED, text.into(), String::new())
    }

    /// Its row of the table.
    pub fn kind(&self) -> &'static Kind {
        self.kind
    }

    /// Its sentence.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Its sentence after `warning: ` or `note: `.
    pub fn line(&self) -> String {
        self.line_as(self.kind.level)
    }

    /// The same for a notice whose level is known from elsewhere.
    pub fn line_as(&self, level: Level) -> String {
        let word = if level == Level::Note { "note" } else { "warning" };
        format!("{word}: {}", self.text)
    }

    /// See [`Kind::next_step`].
    pub fn next_step(&self) -> &str {
        &self.next_step
    }
}

impl Deref for Notice {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl Borrow<str> for Notice {
    fn borrow(&self) -> &str {
        &self.text
    }
}

impl From<Notice> for String {
    fn from(notice: Notice) -> Self {
        notice.text
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

impl fmt::Debug for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.text)
    }
}

impl<Text: Borrow<str> + ?Sized> PartialEq<&Text> for Notice {
    fn eq(&self, other: &&Text) -> bool {
        self.text == Text::borrow(other)
    }
}

impl PartialEq<String> for Notice {
    fn eq(&self, other: &String) -> bool {
        self.text == *other
    }
}

impl PartialEq for Notice {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Notice {}

impl PartialOrd for Notice {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Notice {
    fn cmp(&self, other: &Self) -> Ordering {
        self.text.cmp(&other.text)
    }
}

impl Serialize for Notice {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de> Deserialize<'de> for Notice {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self::relayed)
    }
}
