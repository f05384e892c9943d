//! Names in a tree. JSON holds only Unicode, so restic writes a name as the inside of a string literal of Go.

use std::ffi::OsString;
use std::fmt::Write;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use serde::{Deserializer, Serializer};

use crate::json;

pub(crate) fn serialize<S: Serializer>(name: &OsString, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&quote(name.as_bytes()))
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<OsString, D::Error> {
    json::parsed(deserializer, "a quoted name", unquote).map(OsString::from_vec)
}

/// Whether the name denotes an entry of its folder, and nothing else.
pub(crate) fn is_plain(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/') && !name.contains(&0)
}

fn quote(name: &[u8]) -> String {
    let mut text = String::with_capacity(name.len());
    for chunk in name.utf8_chunks() {
        for sign in chunk.valid().chars() {
            match sign {
                '"' | '\\' => text.extend(['\\', sign]),
                _ if sign.is_ascii_control() => drop(write!(text, "\\x{:02x}", u32::from(sign))),
                _ => text.push(sign),
            }
        }
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

fn unquote(mut text: &str) -> Option<Vec<u8>> {
    let mut name = Vec::with_capacity(text.len());
    while let Some((plain, escape)) = text.split_once('\\') {
        name.extend(plain.as_bytes());
        let letter = *escape.as_bytes().first()?;
        let (digits, radix) = match letter {
            b'x' => (1..3, 16),
            b'u' => (1..5, 16),
            b'U' => (1..9, 16),
            b'0'..=b'7' => (0..3, 8),
            _ => {
                name.push(b"\x07\x08\x0c\n\r\t\x0b\\\""[b"abfnrtv\\\"".iter().position(|known| *known == letter)?]);
                text = &escape[1..];
                continue;
            }
        };
        let value =
            escape.get(digits.clone())?.chars().try_fold(0, |sum, sign| Some(sum * radix + sign.to_digit(radix)?))?;
        match letter {
            b'u' | b'U' => name.extend(char::from_u32(value)?.encode_utf8(&mut [0; 4]).as_bytes()),
            _ => name.push(value.try_into().ok()?),
        }
        text = &escape[digits.end..];
    }
    name.extend(text.as_bytes());
    Some(name)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn all_escapes_of_go_are_read() {
        let name = unquote(r#"\a\b\f\n\r\t\v\\\"\xff\u00a0\U0001f600\101"#).unwrap();
        assert_eq!(name, [&b"\x07\x08\x0c\n\r\t\x0b\\\"\xff"[..], "\u{a0}\u{1f600}A".as_bytes()].concat());
        assert!([r"\", r"\q", r"\x1", r"\x+1", r"\ud800", r"\777", r"\é"].iter().all(|text| unquote(text).is_none()));
    }

    proptest! {
        #[test]
        fn any_name_survives(name: Vec<u8>) {
            prop_assert_eq!(unquote(&quote(&name)), Some(name));
        }

        #[test]
        fn any_text_is_read_or_refused(text in r"[\\xuU0-9a-fé]{0,16}") {
            unquote(&text);
        }
    }
}
