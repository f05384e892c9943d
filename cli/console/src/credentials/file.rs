//! A login file of Docker or podman. Everything that orch does not know is preserved byte for byte.

use std::io::{Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use indexmap::IndexMap;
use orch_api::registry::RegistryLogin;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::server::Server;

/// Far larger than any file of logins.
const LOGIN_FILE_MAX_BYTES: u64 = 4 << 20;

/// User name that marks the secret as an identity token.
pub(super) const TOKEN_USER: &str = "<token>";

/// Base64 of `user:password`; manually written entries may lack the padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

type Keys = IndexMap<String, Box<RawValue>>;

/// Why a file is not used. The message never contains values of the file, which may be passwords.
#[derive(Debug, thiserror::Error)]
#[error("{place} {reason}")]
pub struct LoginFileError {
    /// The file, or the variable that holds its content.
    pub place: String,
    /// What is wrong.
    pub reason: String,
}

/// Logins in a file.
#[derive(Default)]
pub(super) struct LoginFile {
    /// The file, or the variable that holds its content.
    place: String,
    keys: Keys,
    auths: Keys,
    helpers: IndexMap<String, String>,
    store: String,
}

/// A value as written to the file.
#[derive(Serialize)]
#[serde(untagged)]
enum Part<'a> {
    Stored(&'a RawValue),
    Auths(&'a Keys),
}

/// One entry of `auths`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Entry {
    #[serde(skip_serializing_if = "String::is_empty")]
    auth: String,
    #[serde(skip_serializing)]
    username: String,
    #[serde(skip_serializing)]
    password: String,
    #[serde(rename = "identitytoken", skip_serializing_if = "String::is_empty")]
    identity_token: String,
    #[serde(rename = "registrytoken", skip_serializing)]
    registry_token: String,
}

impl LoginFile {
    /// Reads a file; `None` if it does not exist.
    pub(super) fn read(path: &Path) -> Result<Option<Self>, LoginFileError> {
        let place = path.display().to_string();
        let fault = |reason: String| LoginFileError { place: place.clone(), reason };
        let mut bytes = Vec::new();
        let opened = std::fs::File::open(path).and_then(|file| {
            let kind = file.metadata()?.file_type();
            file.take(LOGIN_FILE_MAX_BYTES + 1).read_to_end(&mut bytes)?;
            Ok(kind)
        });
        match opened {
            // /dev/null is often used for "no file".
            Ok(kind) if !kind.is_file() && bytes.is_empty() => return Ok(None),
            Ok(_) => {}
            Err(e) => match e.kind() {
                std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory => return Ok(None),
                std::io::ErrorKind::IsADirectory => {
                    return Err(fault(
                        "is a folder instead of a file; container engines create one when a missing file is mounted"
                            .to_owned(),
                    ));
                }
                _ => return Err(fault(format!("cannot be read: {e}"))),
            },
        }
        if bytes.len() as u64 > LOGIN_FILE_MAX_BYTES {
            return Err(fault("is too large for a login file".to_owned()));
        }
        Self::parse(&place, &bytes).map(Some)
    }

    /// Parses the content of a file.
    pub(super) fn parse(place: &str, bytes: &[u8]) -> Result<Self, LoginFileError> {
        let fault = |reason: String| LoginFileError { place: place.to_owned(), reason };
        if bytes.starts_with(b"\xef\xbb\xbf") || bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
            return Err(fault(
                "begins with a byte order mark, which is invalid JSON; save it as UTF-8 without one".to_owned(),
            ));
        }
        if bytes.iter().all(u8::is_ascii_whitespace) {
            return Err(fault("is empty; remove it, or write `{}` to it".to_owned()));
        }
        // serde_json quotes values of a wrong type, so only the position is shown.
        let keys: Keys = serde_json::from_slice(bytes)
            .map_err(|e| fault(format!("is not a JSON object: error at line {}, column {}", e.line(), e.column())))?;
        Ok(Self {
            place: place.to_owned(),
            auths: part(&keys, "auths", place)?,
            helpers: part(&keys, "credHelpers", place)?,
            store: part(&keys, "credsStore", place)?,
            keys,
        })
    }

    /// The source of the logins.
    pub(super) fn place(&self) -> &str {
        &self.place
    }

    /// Name of the credential helper for a registry, without `docker-credential-`.
    pub(super) fn helper(&self, server: &Server) -> Option<&str> {
        let own = self.helpers.iter().find(|(key, _)| Server::of_key(key).host == server.host);
        own.map(|(_, name)| name.as_str()).or(Some(&self.store)).filter(|name| !name.is_empty())
    }

    /// Name of the default credential helper.
    pub(super) fn store(&self) -> Option<&str> {
        Some(self.store.as_str()).filter(|name| !name.is_empty())
    }

    /// Registries in `auths`, including those whose login is stored by a helper.
    pub(super) fn servers(&self) -> impl Iterator<Item = Server> {
        self.auths.keys().map(|key| Server::of_key(key))
    }

    /// The login for a repository in the file itself; the one with the longest path wins.
    pub(super) fn login(&self, repository: &Server) -> Result<Option<RegistryLogin>, LoginFileError> {
        // `docker login` by browser stores its tokens beside the login.
        let is_login = |(key, _): &(&String, _)| !key.ends_with("/access-token") && !key.ends_with("/refresh-token");
        let entries = self.auths.iter().filter(is_login).map(|(key, entry)| (Server::of_key(key), entry));
        let covering = entries.filter(|(server, _)| server.covers(repository));
        let Some((server, entry)) = covering.max_by_key(|(server, _)| server.path.len()) else { return Ok(None) };
        let fault = || LoginFileError {
            place: self.place.clone(),
            reason: format!("has an invalid login for {server}; run `orch login {}` to replace it", server.host),
        };
        let entry: Entry = serde_json::from_slice(entry.get().as_bytes()).map_err(|_| fault())?;
        let (username, password) = if entry.auth.is_empty() {
            (entry.username, entry.password)
        } else {
            let decoded = BASE64.decode(entry.auth.trim()).map_err(|_| fault())?;
            let text = String::from_utf8(decoded).map_err(|_| fault())?;
            let (username, password) = text.split_once(':').ok_or_else(fault)?;
            (username.to_owned(), password.trim_end_matches('\0').to_owned())
        };
        let registry_token = !entry.registry_token.is_empty() && entry.identity_token.is_empty();
        let password = if registry_token { entry.registry_token } else { password };
        let secret = if entry.identity_token.is_empty() { password } else { entry.identity_token.clone() };
        let identity_token = !entry.identity_token.is_empty() || username == TOKEN_USER;
        let username = if identity_token { String::new() } else { username };
        // An entry without a secret means that a helper has the login.
        Ok((!secret.is_empty()).then(|| RegistryLogin {
            server: server.to_string(),
            username,
            secret,
            identity_token,
            registry_token,
        }))
    }

    /// Replaces the entries of this registry. `None` if a helper stores the login.
    pub(super) fn set(&mut self, server: &Server, login: Option<&RegistryLogin>) -> std::io::Result<()> {
        self.remove(server);
        let entry = login.map_or_else(Entry::default, |login| {
            let password = if login.identity_token { "" } else { &login.secret };
            Entry {
                auth: BASE64.encode(format!("{}:{password}", login.username)),
                identity_token: if login.identity_token { login.secret.clone() } else { String::new() },
                ..Entry::default()
            }
        });
        // Indented by two levels.
        let text = to_text(&entry)?.replace('\n', "\n\t\t");
        self.auths.insert(server.key(), RawValue::from_string(text)?);
        Ok(())
    }

    /// Removes the entries of this registry.
    pub(super) fn remove(&mut self, server: &Server) {
        self.auths.retain(|key, _| Server::of_key(key) != *server);
    }

    /// Writes the file atomically, readable only by its owner.
    fn write(&self, path: &Path) -> std::io::Result<()> {
        let mut keys: IndexMap<&str, Part<'_>> =
            self.keys.iter().map(|(key, value)| (key.as_str(), Part::Stored(value))).collect();
        keys.insert("auths", Part::Auths(&self.auths));
        let folder = path.parent().unwrap_or(Path::new("/"));
        let mut file = tempfile::Builder::new().prefix(".config.json.").tempfile_in(folder)?;
        file.write_all(to_text(&keys)?.as_bytes())?;
        file.write_all(b"\n")?;
        file.as_file().set_permissions(std::fs::Permissions::from_mode(0o600))?;
        // Root may write the file of another user, who must be able to read it.
        let owner = std::fs::metadata(path).or_else(|_| std::fs::metadata(folder))?;
        if file.as_file().metadata()?.uid() != owner.uid() {
            std::os::unix::fs::fchown(file.as_file(), Some(owner.uid()), Some(owner.gid()))?;
        }
        orch_durable::rename(file.path(), path)
    }
}

/// Value of a known key; the default if it is missing or `null`.
fn part<T: DeserializeOwned + Default>(keys: &Keys, key: &str, place: &str) -> Result<T, LoginFileError> {
    let Some(value) = keys.get(key) else { return Ok(T::default()) };
    let read = serde_json::from_str::<Option<T>>(value.get());
    let reason = format!("has an invalid `{key}`");
    read.map(Option::unwrap_or_default).map_err(|_| LoginFileError { place: place.to_owned(), reason })
}

/// Indented by tabs, as Docker writes it.
fn to_text(value: &impl Serialize) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"\t");
    value.serialize(&mut serde_json::Serializer::with_formatter(&mut bytes, formatter))?;
    String::from_utf8(bytes).map_err(std::io::Error::other)
}

/// Changes or creates a file. Concurrent commands wait for each other.
///
/// # Errors
/// When the file is invalid, and is then left unchanged; or when it cannot be written.
pub(super) fn edit(
    path: &Path,
    change: impl FnOnce(&mut LoginFile) -> std::io::Result<()>,
) -> Result<(), LoginFileError> {
    let fault = |e: std::io::Error| LoginFileError {
        place: path.display().to_string(),
        reason: format!("cannot be written: {e}"),
    };
    let path = target(path);
    let folder = path.parent().unwrap_or(Path::new("/"));
    make_folder(folder).map_err(fault)?;
    let lock = std::fs::File::open(folder).map_err(fault)?;
    // Some network file systems have no locks; there the last writer wins, as with Docker.
    let _ = lock.lock();
    let mut file = LoginFile::read(&path)?.unwrap_or_default();
    change(&mut file).and_then(|()| file.write(&path)).map_err(fault)
}

/// The file to write: a symbolic link is followed, even to a missing file.
fn target(path: &Path) -> PathBuf {
    let beside = |to: PathBuf| path.parent().unwrap_or(Path::new("/")).join(to);
    std::fs::canonicalize(path).or_else(|_| std::fs::read_link(path).map(beside)).unwrap_or_else(|_| path.to_owned())
}

/// Creates a folder with the owner of its parent, which may not be root with sudo.
fn make_folder(folder: &Path) -> std::io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    let parent = folder.parent().unwrap_or(Path::new("/"));
    make_folder(parent)?;
    std::fs::DirBuilder::new().mode(0o700).create(folder)?;
    let owner = std::fs::metadata(parent)?;
    if owner.uid() != std::fs::metadata(folder)?.uid() {
        std::os::unix::fs::chown(folder, Some(owner.uid()), Some(owner.gid()))?;
    }
    Ok(())
}
