//! A chain with its key, read from PEM.

use std::sync::Arc;

use orch_assignment::KeyedChain;
use orch_spec::model::ContentBytes;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;

/// A certificate that a server can present.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// The chain, which is not empty, and its key.
    pub key: Arc<CertifiedKey>,
    /// The beginning of its validity, milliseconds since the epoch.
    pub not_before: u64,
    /// The end of its validity, milliseconds since the epoch.
    pub not_after: u64,
}

pub(crate) fn keyed(chain: String, key: String) -> KeyedChain {
    KeyedChain { chain: Arc::new(ContentBytes(chain.into())), key: Arc::new(ContentBytes(key.into())) }
}

/// Some editors begin a file with a byte order mark, which PEM does not allow.
fn without_byte_order_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

/// At least one certificate.
pub(crate) fn chain(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let all = CertificateDer::pem_slice_iter(without_byte_order_mark(pem)).collect::<Result<Vec<_>, _>>();
    all.ok().filter(|all| !all.is_empty()).ok_or_else(|| "the certificate is not in PEM format".to_owned())
}

/// Milliseconds since the epoch; 0 for a time before it.
fn epoch_ms(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(0) * 1000
}

impl Certificate {
    /// Parses a chain and its key from PEM. The validity is that of the first certificate.
    ///
    /// # Errors
    /// When a part cannot be read, or the two do not belong together.
    pub fn read(pair: &KeyedChain) -> Result<Self, String> {
        let chain = chain(&pair.chain.0)?;
        let (_, first) = x509_parser::parse_x509_certificate(&chain[0]).map_err(|_| "the certificate is damaged")?;
        let not_before = epoch_ms(first.validity().not_before.timestamp());
        let not_after = epoch_ms(first.validity().not_after.timestamp());

        let key = PrivateKeyDer::from_pem_slice(without_byte_order_mark(&pair.key.0))
            .map_err(|_| "the key is not in PEM format, or has a passphrase")?;
        match CertifiedKey::from_der(chain, key, &orch_https::provider()) {
            Ok(key) => Ok(Self { key: Arc::new(key), not_before, not_after }),
            Err(rustls::Error::InconsistentKeys(_)) => {
                Err("the key does not belong to the first certificate".to_owned())
            }
            Err(error) => Err(format!("certificate or key cannot be used: {error}")),
        }
    }

    /// Whether it is valid for a name, or for the names of a wildcard.
    pub fn covers(&self, host: &str) -> bool {
        let Ok(first) = ParsedCertificate::try_from(&self.key.cert[0]) else { return false };
        let Ok(name) = ServerName::try_from(host.replace('*', "any-name")) else { return false };
        rustls::client::verify_server_name(&first, &name).is_ok()
    }
}
