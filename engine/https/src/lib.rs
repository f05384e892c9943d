//! An HTTP client with the roots and the name servers of this host, for a static executable. Registries have a stricter one of their own.
#![forbid(unsafe_code)]

mod resolver;
pub mod verifier;

use std::net::IpAddr;
use std::sync::Arc;

use reqwest::{Client, ClientBuilder, Url, redirect};
pub use resolver::SystemResolver;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};

use crate::verifier::{Authorities, Verifier};

/// The cryptography of all connections to servers outside the cluster.
#[expect(deprecated, reason = "ring has no post-quantum key exchange; deny.toml says why orch has no second library")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The roots of the host, else Mozilla's.
pub fn host_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    roots
}

/// A client for one server, which follows no redirect and repeats nothing. Without `roots` it trusts [`host_roots`].
pub fn client(server: &Url, mut roots: RootCertStore) -> ClientBuilder {
    if roots.is_empty() && server.scheme() == "https" {
        roots = host_roots();
    } else if roots.is_empty() {
        // For a proxy with TLS.
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    with_tls(server, tls().with_root_certificates(roots).with_no_client_auth())
}

/// [`client`] that trusts these certificates beside those of the host. The server may also present one of them all itself.
pub fn client_trusting(server: &Url, mut trusted: Vec<CertificateDer<'static>>) -> ClientBuilder {
    if server.scheme() != "https" {
        return client(server, RootCertStore::empty());
    }
    let mut roots = host_roots();
    roots.add_parsable_certificates(trusted.iter().cloned());
    trusted.extend(rustls_native_certs::load_native_certs().certs);
    let algorithms = provider().signature_verification_algorithms;
    let verifier = Arc::new(Verifier { authorities: Some(Authorities::new(roots, &trusted)), algorithms });
    with_tls(server, tls().dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

fn tls() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring has the cipher suites of TLS 1.2 and 1.3")
}

fn with_tls(server: &Url, tls: ClientConfig) -> ClientBuilder {
    let builder = Client::builder()
        .tls_backend_preconfigured(tls)
        .dns_resolver(Arc::new(SystemResolver))
        .http1_only()
        .redirect(redirect::Policy::none())
        .retry(reqwest::retry::never())
        .user_agent(concat!("orch/", env!("CARGO_PKG_VERSION")));
    let host = server.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    if is_loopback { builder.no_proxy() } else { builder }
}
