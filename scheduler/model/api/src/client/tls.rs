//! Mutual TLS between nodes, and from remote clients to managers: TLS 1.3 only, the cluster's own CA, names instead of addresses.
//!
//! A node's certificate carries `<id>.node.orch.internal`, and a manager's also `manager.orch.internal`. A client requires one of these
//! names, so a worker cannot pose as a manager, and an address may pass to another node.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};

/// Clocks may differ by so much, seconds: an hour is what a machine with the wrong daylight saving is off.
pub const CLOCK_SKEW: u64 = orch_spec::StoredTime::TOLERANCE_MS / 1000;
/// The error when a server's certificate is of an unknown CA.
const UNKNOWN_AUTHORITY: &str = "its certificate is of a CA that is not trusted here; if the cluster's CA was replaced by \
                                 force, a node must leave the cluster and join again, and a client needs a new certificate";

/// The name that every manager's certificate has.
pub const MANAGER_NAME: &str = "manager.orch.internal";

/// The name that a node's certificate has.
pub fn node_name(id: &str) -> String {
    format!("{id}.node.orch.internal")
}

/// SHA-256, as certificates are pinned by.
pub fn digest(bytes: &[u8]) -> [u8; 32] {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref().try_into().unwrap_or([0; 32])
}

/// The cryptography that everything uses.
#[expect(deprecated, reason = "ring has no post-quantum key exchange; deny.toml says why orch has no second library")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Certificates or keys that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file.
    #[error("read {path}")]
    Read {
        /// The file.
        path: PathBuf,
        /// Why not.
        #[source]
        source: rustls::pki_types::pem::Error,
    },
    /// What is in it.
    #[error("use the certificates")]
    Use(#[from] rustls::Error),
    /// What is in it.
    #[error("trust the certificate of the CA")]
    Trust(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// A certificate with its key, and the trusted CAs.
#[derive(Debug)]
pub struct Credentials {
    /// The CAs: one, or two while a new one replaces the former.
    pub authorities: Vec<CertificateDer<'static>>,
    /// The certificate and those between it and the CA.
    pub chain: Vec<CertificateDer<'static>>,
    /// The key.
    pub key: PrivateKeyDer<'static>,
}

impl Clone for Credentials {
    fn clone(&self) -> Self {
        Self { authorities: self.authorities.clone(), chain: self.chain.clone(), key: self.key.clone_key() }
    }
}

impl Credentials {
    /// Reads `ca.pem`, `cert.pem` and `key.pem` of a folder.
    ///
    /// # Errors
    /// When one is not there or holds something else.
    pub fn read(folder: &Path) -> Result<Self, TlsError> {
        Self::read_files(&folder.join("ca.pem"), &folder.join("cert.pem"), &folder.join("key.pem"))
    }

    /// Reads the files of the CAs, of the certificate, and of its key.
    ///
    /// # Errors
    /// When one is not there or holds something else.
    pub fn read_files(ca: &Path, certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let wrong = |path: &Path| {
            let path = path.to_owned();
            move |source| TlsError::Read { path, source }
        };
        let certificates = |path: &Path| {
            let found = CertificateDer::pem_file_iter(path).map_err(wrong(path))?;
            let found = found.collect::<Result<Vec<_>, _>>().map_err(wrong(path))?;
            if found.is_empty() { Err(wrong(path)(rustls::pki_types::pem::Error::NoItemsFound)) } else { Ok(found) }
        };
        let (authorities, chain) = (certificates(ca)?, certificates(certificate)?);
        let key = PrivateKeyDer::from_pem_file(key).map_err(wrong(key))?;
        Ok(Self { authorities, chain, key })
    }
}

/// The trusted CAs.
#[derive(Debug, Clone)]
pub enum Trust {
    /// Any of these.
    Authorities(Vec<CertificateDer<'static>>),
    /// The same. The flag is set when a server's certificate is of a newer CA, which the first of these has signed.
    Watched(Vec<CertificateDer<'static>>, Arc<AtomicBool>),
    /// The CA whose certificate has this SHA-256, which the server must present: all that a join token contains. Times are
    /// not checked, because the clock of a joining host may be far off.
    Digest([u8; 32]),
}

/// How to connect.
///
/// # Errors
/// When the certificates cannot be used.
pub fn client_config(trust: Trust, credentials: Option<&Credentials>) -> Result<Arc<ClientConfig>, TlsError> {
    let verifier: Arc<dyn ServerCertVerifier> = match trust {
        Trust::Authorities(authorities) => {
            return client_config(Trust::Watched(authorities, Arc::default()), credentials);
        }
        Trust::Watched(authorities, has_new_ca) => {
            Arc::new(Known { present: authorities.first().cloned(), has_new_ca, verifier: verifier(authorities)? })
        }
        Trust::Digest(digest) => Arc::new(Pinned { digest, provider: provider() }),
    };
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    Ok(Arc::new(match credentials {
        Some(own) => builder.with_client_auth_cert(own.chain.clone(), own.key.clone_key())?,
        None => builder.with_no_client_auth(),
    }))
}

/// How to serve clients that have a certificate of a trusted CA, and nobody else.
///
/// # Errors
/// When the certificates cannot be used.
pub fn server_config(own: &Credentials) -> Result<Arc<ServerConfig>, TlsError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(&own.authorities)?), provider());
    let verifier = verifier.build().map_err(|e| TlsError::Trust(Box::new(e)))?;
    let config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(own.chain.clone(), own.key.clone_key())?;
    Ok(Arc::new(config))
}

fn roots(authorities: &[CertificateDer<'static>]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone())?;
    }
    Ok(roots)
}

fn verifier(authorities: Vec<CertificateDer<'static>>) -> Result<Arc<WebPkiServerVerifier>, TlsError> {
    let builder = WebPkiServerVerifier::builder_with_provider(Arc::new(roots(&authorities)?), provider());
    builder.build().map_err(|e| TlsError::Trust(Box::new(e)))
}

fn by_our_clock() -> UnixTime {
    UnixTime::since_unix_epoch(crate::wire::clock::since_epoch())
}

/// Whether a certificate is refused for the time alone.
fn is_about_time(error: &rustls::Error) -> bool {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    let rustls::Error::InvalidCertificate(error) = error else { return false };
    matches!(error, Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. })
}

/// Tries a check at the time, and as far before and after it as clocks may differ.
///
/// # Errors
/// That of the check at the time.
pub fn about<T>(now: UnixTime, check: impl Fn(UnixTime) -> Result<T, rustls::Error>) -> Result<T, rustls::Error> {
    let at = |seconds| check(UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds)));
    check(now).or_else(|error| {
        if !is_about_time(&error) {
            return Err(error);
        }
        at(now.as_secs().saturating_sub(CLOCK_SKEW))
            .or_else(|_| at(now.as_secs() + CLOCK_SKEW))
            .map_err(|_| in_words(error))
    })
}

/// Describes a certificate that is expired or not yet valid, and names the clocks as a likely cause.
fn in_words(error: rustls::Error) -> rustls::Error {
    let minutes = |seconds: u64| (seconds + 30) / 60;
    let text = match &error {
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after }) => {
            let ago = minutes(time.as_secs().saturating_sub(not_after.as_secs()));
            format!("its certificate expired {ago} min ago by this host's clock")
        }
        rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { time, not_before }) => {
            let ahead = minutes(not_before.as_secs().saturating_sub(time.as_secs()));
            format!("its certificate becomes valid in {ahead} min by this host's clock")
        }
        _ => return error,
    };
    rustls::Error::General(format!("{text}; check the clocks of both hosts"))
}

/// Runs a check at `now`, and if only the time is wrong, again at a time when the certificate is valid.
///
/// # Errors
/// What is wrong with it beside the time.
pub fn whenever_valid<T>(
    now: UnixTime,
    check: impl Fn(UnixTime) -> Result<T, rustls::Error>,
) -> Result<T, rustls::Error> {
    check(now).or_else(|error| match &error {
        rustls::Error::InvalidCertificate(
            CertificateError::ExpiredContext { not_after: valid, .. }
            | CertificateError::NotValidYetContext { not_before: valid, .. },
        ) => check(*valid),
        _ => Err(error),
    })
}

macro_rules! signatures_by {
    ($self:ident => $provider:expr) => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Err(rustls::Error::General("TLS 1.2 is not supported".to_owned()))
        }

        fn verify_tls13_signature(
            &$self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::verify_tls13_signature(message, cert, dss, &$provider.signature_verification_algorithms)
        }

        fn supported_verify_schemes(&$self) -> Vec<SignatureScheme> {
            $provider.signature_verification_algorithms.supported_schemes()
        }
    };
}

/// Servers of a known CA.
#[derive(Debug)]
struct Known {
    present: Option<CertificateDer<'static>>,
    has_new_ca: Arc<AtomicBool>,
    verifier: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for Known {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = about(by_our_clock(), |now| {
            self.verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
        })
        .map_err(|error| match error {
            rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
                rustls::Error::General(UNKNOWN_AUTHORITY.to_owned())
            }
            other => other,
        })?;
        if intermediates.first().is_some_and(|issuer| Some(issuer) != self.present.as_ref()) {
            self.has_new_ca.store(true, Ordering::Relaxed);
        }
        Ok(verified)
    }

    signatures_by!(self => provider());
}

/// Servers of a CA of which only the digest is known.
#[derive(Debug)]
struct Pinned {
    digest: [u8; 32],
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let shown = intermediates.iter().find(|shown| digest(shown) == self.digest);
        let authority = shown.ok_or(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer))?;
        let verifier =
            verifier(vec![authority.clone().into_owned()]).map_err(|e| rustls::Error::General(e.to_string()))?;
        whenever_valid(by_our_clock(), |now| {
            verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
        })
    }

    signatures_by!(self => self.provider);
}
