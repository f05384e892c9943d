//! Reads JSON by serde_json, with one copy of a type's reader for bytes, text and values. A struct must be an object.
//!
//! Not for stored documents of other programs, such as images: releases have accepted `[]` for an object in them.

mod objects;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Error, Result, Value};

pub use objects::Objects;

/// As [`serde_json::from_slice`].
pub fn from_slice<'de, T: Deserialize<'de>>(text: &'de [u8]) -> Result<T> {
    let mut reader = serde_json::Deserializer::from_slice(text);
    let value = T::deserialize(Objects(&mut reader))?;
    reader.end().map(|()| value)
}

/// As [`serde_json::from_str`].
pub fn from_str<'de, T: Deserialize<'de>>(text: &'de str) -> Result<T> {
    from_slice(text.as_bytes())
}

/// As [`serde_json::from_value`], through the value's text.
pub fn from_value<T: DeserializeOwned>(value: &Value) -> Result<T> {
    from_slice(&serde_json::to_vec(value)?)
}

/// The place of an error in a text, such as `ports[1].target`; empty at the top.
pub fn path_of(error: &Error, text: &str) -> String {
    enum Step<'t> {
        Key(Option<&'t str>),
        Index(usize),
    }
    let line: usize = text.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
    let (mut steps, mut bytes) = (Vec::new(), text.bytes().enumerate().take(line + error.column()));
    while let Some((start, byte)) = bytes.next() {
        match (byte, steps.last_mut()) {
            (b'{', _) => steps.push(Step::Key(None)),
            (b'[', _) => steps.push(Step::Index(0)),
            (b'}' | b']', _) => drop(steps.pop()),
            (b',', Some(Step::Key(key))) => *key = None,
            (b',', Some(Step::Index(index))) => *index += 1,
            (b'"', step) => {
                let mut is_escaped = false;
                let end = bytes.find(|(_, byte)| {
                    let is_end = *byte == b'"' && !is_escaped;
                    is_escaped = *byte == b'\\' && !is_escaped;
                    is_end
                });
                if let Some(Step::Key(key @ None)) = step {
                    *key = end.map(|(end, _)| &text[start + 1..end]);
                }
            }
            _ => {}
        }
    }
    let word = |step| match step {
        Step::Key(key) => key.map(|key| format!(".{key}")),
        Step::Index(index) => Some(format!("[{index}]")),
    };
    let path: String = steps.into_iter().filter_map(word).collect();
    path.strip_prefix('.').unwrap_or(&path).to_owned()
}

#[cfg(test)]
mod tests;
