//! TLS as one endpoint needs it: the trusted CAs and the client certificate.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{AlertDescription, CertificateError, ClientConfig, RootCertStore};

use orch_https::verifier::{Authorities, Verifier, parse};

/// Trusted CAs and the client certificate. Files are read when the first connection needs them.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Trust {
    /// Any certificate is accepted.
    pub(crate) unverified: bool,
    /// The name that is not verified because it led to this host. It must not lead elsewhere when it is looked up again.
    pub(crate) loopback_name: Option<String>,
    /// Certificates of CAs, trusted beside the system's.
    pub(crate) authorities: Vec<PathBuf>,
    /// The client's certificate and its key, which may be one file.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
}

/// A certificate or key that cannot be used.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot use {}: {reason}", file.display())]
pub(crate) struct TlsError {
    file: PathBuf,
    reason: String,
}

impl Trust {
    /// The same trust without the client's own certificate, which belongs to one registry only.
    pub(crate) fn without_identity(&self) -> Self {
        Self { identity: None, ..self.clone() }
    }

    /// A configuration of rustls on ring.
    pub(crate) fn config(&self) -> Result<ClientConfig, TlsError> {
        let provider = orch_https::provider();
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .expect("ring has the cipher suites of TLS 1.2 and 1.3");
        let authorities = if self.unverified { None } else { Some(self.trusted()?) };
        let verifier = Verifier { authorities, algorithms: provider.signature_verification_algorithms };
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        let Some((certificate, key)) = &self.identity else { return Ok(builder.with_no_client_auth()) };
        Ok(builder.with_client_cert_resolver(Arc::new(identity(certificate, key, &provider)?)))
    }

    fn trusted(&self) -> Result<Authorities, TlsError> {
        let mut all = rustls_native_certs::load_native_certs().certs;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(all.iter().cloned());
        if roots.is_empty() {
            roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
        }
        for file in &self.authorities {
            for certificate in certificates(file)? {
                roots.add(certificate.clone()).map_err(|error| unusable(file, error))?;
                all.push(certificate);
            }
        }
        Ok(Authorities::new(roots, &all))
    }
}

/// The client's certificate with its key. The server judges the certificate: rustls would refuse those of X.509 version 1.
fn identity(certificate: &Path, key: &Path, provider: &CryptoProvider) -> Result<SingleCertAndKey, TlsError> {
    let chain = certificates(certificate)?;
    let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| unusable(key, error))?;
    let secret = provider.key_provider.load_private_key(secret).map_err(|_| unusable(key, KEYS))?;
    if let (Some(Ok(own)), Some(public)) = (chain.first().map(|first| parse(first)), secret.public_key())
        && own.public_key().raw != public.as_ref()
    {
        return Err(unusable(certificate, format!("it does not belong to the key {}", key.display())));
    }
    Ok(CertifiedKey::new(chain, secret).into())
}

const KEYS: &str = "supported keys are RSA with at least 2048 bits, ECDSA with P-256 or P-384, and Ed25519";

/// Why the handshake with a host failed, and the remedy.
pub(crate) fn reason(host: &str, error: &rustls::Error) -> String {
    let trust = format!("/etc/docker/certs.d/{host}/ca.crt");
    let why = match error {
        rustls::Error::InvalidCertificate(why) => why,
        rustls::Error::InvalidMessage(_) => {
            return format!(
                "it does not speak TLS; to allow that, set `insecure = true` for it in /etc/orch/registries.toml ({error})"
            );
        }
        rustls::Error::AlertReceived(AlertDescription::HandshakeFailure) => {
            return format!(
                "it refuses the TLS handshake: it may need a client certificate, or have an unsupported key; {KEYS}"
            );
        }
        _ => return error.to_string(),
    };
    // rustls passes these two on without a type of its own.
    let other = |name: &str| matches!(why, CertificateError::Other(other) if format!("{other:?}").contains(name));
    let why = match why {
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "its CA signs with an unsupported algorithm, such as SHA-1, P-521 or ECDSA with SHA-512; have it signed \
             with another one, or put the server's own certificate into {trust}"
        ),
        _ if other("UnsupportedCertVersion") => {
            "it has X.509 version 1, which names no hosts; issue it again with a subjectAltName".to_owned()
        }
        _ if other("CaUsedAsEndEntity") => {
            format!("it is the certificate of a CA; to trust it, put it into {trust}")
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!("its CA is unknown; put the CA's certificate into {trust}")
        }
        CertificateError::Expired => "it has expired".to_owned(),
        CertificateError::NotValidYet => "it is not valid yet; check the clock of this host".to_owned(),
        _ => why.to_string(),
    };
    format!("its certificate is not accepted: {why}")
}

fn unusable(file: &Path, reason: impl Display) -> TlsError {
    TlsError { file: file.to_owned(), reason: reason.to_string() }
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    match found {
        Ok(found) if found.is_empty() => Err(unusable(file, "there is no certificate in PEM form in it")),
        Ok(found) => Ok(found),
        Err(error) => Err(unusable(file, error)),
    }
}
