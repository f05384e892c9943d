//! Judges the certificate of a server. It accepts two kinds that Go's programs accept and rustls alone does not: a trusted
//! certificate that the server presents itself, and, for insecure servers, one of X.509 version 1.

use std::collections::BTreeSet;

use ring::digest::{SHA256, digest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The trusted certificates.
#[derive(Debug)]
pub struct Authorities {
    roots: RootCertStore,
    digests: BTreeSet<Vec<u8>>,
}

impl Authorities {
    /// A server may also present one of `certificates` itself.
    pub fn new(roots: RootCertStore, certificates: &[CertificateDer<'_>]) -> Self {
        Self {
            roots,
            digests: certificates.iter().map(|certificate| digest(&SHA256, certificate).as_ref().to_vec()).collect(),
        }
    }
}

/// The verifier of one client. Signatures of the handshake are always checked.
#[derive(Debug)]
pub struct Verifier {
    /// `None` accepts any certificate, for servers that the user declared insecure.
    pub authorities: Option<Authorities>,
    /// Those of the provider.
    pub algorithms: WebPkiSupportedAlgorithms,
}

/// Parses a certificate of any version.
pub fn parse(certificate: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    X509Certificate::from_der(certificate).map(|(_, parsed)| parsed).map_err(|_| CertificateError::BadEncoding)
}

/// What is left to check of a certificate that is trusted itself: its dates and its purpose.
fn check_trusted(certificate: &[u8], now: UnixTime) -> Result<(), CertificateError> {
    let certificate = parse(certificate)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let purposes = certificate.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    if now < certificate.validity().not_before.timestamp() {
        Err(CertificateError::NotValidYet)
    } else if now > certificate.validity().not_after.timestamp() {
        Err(CertificateError::Expired)
    } else if purposes.is_some_and(|purposes| !purposes.value.server_auth && !purposes.value.any) {
        Err(CertificateError::InvalidPurpose)
    } else {
        Ok(())
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(Authorities { roots, digests }) = &self.authorities else {
            return Ok(ServerCertVerified::assertion());
        };
        let parsed = ParsedCertificate::try_from(end_entity)?;
        // `openssl req -x509` makes one certificate for both roles, which the verification of a chain refuses.
        if digests.contains(digest(&SHA256, end_entity).as_ref()) {
            check_trusted(end_entity, now)?;
        } else {
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, self.algorithms.all)?;
        }
        verify_server_name(&parsed, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if ParsedCertificate::try_from(certificate).is_ok() {
            return verify_tls12_signature(message, certificate, signed, &self.algorithms);
        }
        let parsed = parse(certificate)?;
        let key = &parsed.public_key().subject_public_key.data;
        // In TLS 1.2 a scheme does not name the curve, so several algorithms may fit.
        let fitting = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = fitting.flat_map(|(_, algorithms)| algorithms.iter());
        if algorithms.any(|algorithm| algorithm.verify_signature(key, message, signed.signature()).is_ok()) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if ParsedCertificate::try_from(certificate).is_ok() {
            return verify_tls13_signature(message, certificate, signed, &self.algorithms);
        }
        let parsed = parse(certificate)?;
        verify_tls13_signature_with_raw_key(message, &parsed.public_key().raw.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
