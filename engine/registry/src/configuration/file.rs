//! Reads one configuration file in any usual encoding, and describes its mistakes.

use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

/// Configuration files have some kilobytes; something larger was put there by mistake.
const MAX_CONFIGURATION_BYTES: u64 = 1 << 20;

/// A file that cannot be understood.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Damaged {
    pub(crate) file: PathBuf,
    /// With file and line.
    pub(crate) message: String,
    /// The file's content, to find the registries that it mentions.
    pub(crate) text: String,
}

/// A file's text.
pub(crate) struct Source {
    pub(crate) file: PathBuf,
    text: String,
}

impl Source {
    /// Reads a file; `None` when there is none.
    pub(crate) fn read(file: &Path) -> Result<Option<Self>, Damaged> {
        let failed = |message: String| Damaged {
            file: file.to_owned(),
            message: format!("{}: {message}", file.display()),
            text: String::new(),
        };
        match std::fs::metadata(file) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed(error.to_string())),
            Ok(data) if !data.is_file() => return Err(failed("it is no file".to_owned())),
            Ok(data) if data.len() > MAX_CONFIGURATION_BYTES => {
                return Err(failed("it is larger than 1 MiB".to_owned()));
            }
            Ok(_) => {}
        }
        let bytes = std::fs::read(file).map_err(|error| failed(error.to_string()))?;
        let text = decode(&bytes).ok_or_else(|| failed("it is not in UTF-8".to_owned()))?;
        Ok(Some(Self { file: file.to_owned(), text }))
    }

    /// The text as TOML.
    pub(crate) fn toml<T: DeserializeOwned>(&self) -> Result<T, Damaged> {
        toml::from_str(&self.text).map_err(|error| {
            let line = error.span().map_or(1, |span| self.text[..span.start].matches('\n').count() + 1);
            self.damaged(Some(line), error.message())
        })
    }

    /// The text as JSON. An empty file is an empty object, as for Docker.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Damaged> {
        let text = if self.text.trim().is_empty() { "{}" } else { &self.text };
        serde_json::from_str(text).map_err(|error| self.damaged(Some(error.line()), &error.to_string()))
    }

    /// An error for this file.
    pub(crate) fn damaged(&self, line: Option<usize>, reason: &str) -> Damaged {
        let line = line.map(|line| format!(":{line}")).unwrap_or_default();
        Damaged {
            file: self.file.clone(),
            message: format!("{}{line}: {}", self.file.display(), crate::answer::printable(reason)),
            text: self.text.clone(),
        }
    }
}

/// UTF-8 or UTF-16, as its first bytes say; Windows editors write both, with a mark.
fn decode(bytes: &[u8]) -> Option<String> {
    let wide = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks().0.iter().map(|pair| unit(*pair)).collect();
        String::from_utf16(&units).ok()
    };
    match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => String::from_utf8(rest.to_vec()).ok(),
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        _ => String::from_utf8(bytes.to_vec()).ok(),
    }
}
