//! A node's identity: its key, its certificate, and its cluster membership, in a folder of the data directory.
//!
//! The key is created once and never leaves the host; its certificates are short-lived. [`authority`] issues them, [`certificate`] reads
//! them, and [`token`] admits a new node. Deliberately absent: the decision who is admitted, which the replicated state makes
//! (`Security` of orch-core).
#![forbid(unsafe_code)]

mod authorities;
pub mod authority;
pub mod certificate;
pub mod moved;
pub mod seal;
pub mod token;

use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use orch_api::tls::Credentials;
use orch_spec::id::NodeId;
use orch_spec::role::Role;
use rcgen::{CertificateParams, KeyPair, PublicKeyData};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use serde::{Deserialize, Serialize};

pub use authorities::{Authorities, phase};

use moved::MovedManagers;

/// The node's private key.
const KEY_FILE: &str = "key.pem";
/// The node's certificate.
const CERTIFICATE_FILE: &str = "cert.pem";
/// The certificate of the cluster's CA.
const AUTHORITY_FILE: &str = "ca.pem";
/// The cluster membership.
const MEMBERSHIP_FILE: &str = "membership.json";

/// The identity cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file operation failed.
    #[error("{doing} {path}")]
    Io {
        /// The operation.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: io::Error,
    },
    /// A file has invalid contents.
    #[error("{path} has invalid contents")]
    Content {
        /// The file.
        path: PathBuf,
        /// The reason.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A key or certificate request could not be created.
    #[error("create a key or a certificate request")]
    Key(#[from] rcgen::Error),
}

/// A node's membership in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The cluster's id.
    pub cluster: String,
    /// The node's role.
    pub role: Role,
    /// The address at which other nodes reach it, `address:port`.
    pub advertise: String,
    /// The address on which it listens, `address:port`.
    pub listen: String,
    /// The advertised address is not one of this host's own (NAT), so the host cannot detect when it changes.
    #[serde(default)]
    pub translated: bool,
    /// The network interface that has the advertised address, and its successor after a change; empty while it is unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub interface: String,
    /// The known managers. Any of them will do.
    pub managers: Vec<ManagerAddress>,
    /// On a manager: others that have moved, as long as the replicated state has their former address.
    #[serde(default, skip_serializing_if = "MovedManagers::is_empty")]
    pub moved: MovedManagers,
}

impl Membership {
    /// Whether other managers are known.
    pub fn has_others(&self) -> bool {
        self.managers.iter().any(|manager| manager.address != self.advertise)
    }
}

/// The address of a manager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagerAddress {
    /// The manager; empty when it is unknown, and any will do.
    pub node: NodeId,
    /// `address:port`.
    pub address: String,
}

/// The folder with the identity.
#[derive(Debug, Clone)]
pub struct Identity {
    folder: PathBuf,
}

/// Writes a file that only its owner may read: atomically and durably.
///
/// # Errors
/// The system's error.
pub fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let part = path.with_extension("part");
    let mut file = std::fs::OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&part)?;
    file.write_all(bytes)?;
    orch_durable::rename(&part, path)
}

/// SHA-256 of a public key (SubjectPublicKeyInfo), hexadecimal.
pub fn key_digest(info: &[u8]) -> String {
    hex::encode(orch_api::tls::digest(info))
}

impl Identity {
    /// The identity in a folder, which need not exist.
    pub fn at(folder: impl Into<PathBuf>) -> Self {
        Self { folder: folder.into() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, IdentityError> {
        let path = self.path(name);
        match std::fs::read(&path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(IdentityError::Io { doing: "read", path, source }),
        }
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), IdentityError> {
        let path = self.path(name);
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.folder);
        made.and_then(|()| write_private(&path, bytes)).map_err(|source| IdentityError::Io {
            doing: "write",
            path,
            source,
        })
    }

    /// The node's key; created when there is none.
    ///
    /// # Errors
    /// See [`IdentityError`].
    pub fn key(&self) -> Result<KeyPair, IdentityError> {
        if let Some(bytes) = self.read(KEY_FILE)? {
            let path = self.path(KEY_FILE);
            let wrong = |source| IdentityError::Content { path, source };
            let text = String::from_utf8(bytes).map_err(|e| wrong.clone()(e.into()))?;
            return KeyPair::from_pem(&text).map_err(|e| wrong(e.into()));
        }
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        self.write(KEY_FILE, key.serialize_pem().as_bytes())?;
        Ok(key)
    }

    /// Takes over the key of another identity.
    ///
    /// # Errors
    /// See [`IdentityError`].
    pub fn copy_key(&self, from: &Self) -> Result<(), IdentityError> {
        self.write(KEY_FILE, from.key()?.serialize_pem().as_bytes())
    }

    /// A request for a certificate, signed by the node's key.
    ///
    /// # Errors
    /// See [`IdentityError`].
    pub fn request(&self) -> Result<Vec<u8>, IdentityError> {
        // The CA ignores everything but the key.
        Ok(CertificateParams::default().serialize_request(&self.key()?)?.der().to_vec())
    }

    /// SHA-256 of the node's public key, hexadecimal.
    ///
    /// # Errors
    /// See [`IdentityError`].
    pub fn key_digest(&self) -> Result<String, IdentityError> {
        Ok(key_digest(&self.key()?.subject_public_key_info()))
    }

    /// Saves a certificate and those of the CAs. Between the two steps the old certificate still works: its CA stays trusted
    /// until this node has a new one.
    ///
    /// # Errors
    /// See [`IdentityError`].
    pub fn keep_certificate(&self, certificate: &[u8], authorities: &Authorities) -> Result<(), IdentityError> {
        let all = |certificates: &[Vec<u8>]| certificates.iter().map(|der| pem(der)).collect::<String>();
        self.write(AUTHORITY_FILE, all(&authorities.trusted).as_bytes())?;
        // The CA's certificate is sent along: a joining node only knows its digest.
        let chain = authorities.chain(certificate);
        self.write(CERTIFICATE_FILE, all(&chain).as_bytes())
    }

    /// Certificate and key; `None` when there are none yet.
    ///
    /// # Errors
    /// See [`IdentityError`].
    pub fn credentials(&self) -> Result<Option<Credentials>, IdentityError> {
        let (Some(authority), Some(chain)) = (self.read(AUTHORITY_FILE)?, self.read(CERTIFICATE_FILE)?) else {
            return Ok(None);
        };
        let wrong = |name| {
            let path = self.path(name);
            move |e: rustls::pki_types::pem::Error| IdentityError::Content { path, source: e.into() }
        };
        let all = |pem: &[u8]| CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
        let authorities = all(&authority).map_err(wrong(AUTHORITY_FILE))?;
        let chain = all(&chain).map_err(wrong(CERTIFICATE_FILE))?;
        let key = PrivatePkcs8KeyDer::from(self.key()?.serialize_der()).into();
        Ok(Some(Credentials { authorities, chain, key }))
    }

    /// The cluster membership; `None` on a standalone host.
    ///
    /// # Errors
    /// See [`IdentityError`].
    pub fn membership(&self) -> Result<Option<Membership>, IdentityError> {
        let Some(bytes) = self.read(MEMBERSHIP_FILE)? else { return Ok(None) };
        let path = self.path(MEMBERSHIP_FILE);
        serde_json::from_slice(&bytes).map(Some).map_err(|e| IdentityError::Content { path, source: e.into() })
    }

    /// Saves the membership.
    ///
    /// # Errors
    /// See [`IdentityError`].
    pub fn keep_membership(&self, membership: &Membership) -> Result<(), IdentityError> {
        let text = serde_json::to_vec_pretty(membership)
            .map_err(|e| IdentityError::Content { path: self.path(MEMBERSHIP_FILE), source: e.into() })?;
        self.write(MEMBERSHIP_FILE, &text)
    }

    /// Deletes membership, certificates and key: the node gets a new identity.
    ///
    /// # Errors
    /// The system's error.
    pub fn forget(&self) -> Result<(), IdentityError> {
        // The membership first: without it the other files are ignored.
        for name in [MEMBERSHIP_FILE, CERTIFICATE_FILE, AUTHORITY_FILE, KEY_FILE] {
            let path = self.path(name);
            match std::fs::remove_file(&path) {
                Err(source) if source.kind() != io::ErrorKind::NotFound => {
                    return Err(IdentityError::Io { doing: "remove", path, source });
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// A certificate as text (RFC 7468).
pub fn pem(certificate: &[u8]) -> String {
    let text = BASE64.encode(certificate);
    let mut out = String::from("-----BEGIN CERTIFICATE-----\n");
    for line in text.as_bytes().chunks(64) {
        out.push_str(&String::from_utf8_lossy(line));
        out.push('\n');
    }
    out + "-----END CERTIFICATE-----\n"
}
