//! TLS towards a log server.

use std::io;
use std::sync::Arc;

use orch_https::verifier::{Authorities, Verifier};
use orch_spec::log_driver::Tls;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

/// Reads the files each time, so that a new connection has renewed certificates.
pub(crate) fn client_config(tls: &Tls) -> io::Result<ClientConfig> {
    let provider = orch_https::provider();
    let algorithms = provider.signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?;
    let authorities = if tls.skip_verify {
        None
    } else if let Some(path) = &tls.authority {
        let (mut roots, named) = (RootCertStore::empty(), read_pem::<CertificateDer<'_>>(path)?);
        roots.add_parsable_certificates(named.clone());
        Some(Authorities::new(roots, &named))
    } else {
        Some(Authorities::new(orch_https::host_roots(), &[]))
    };
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(Verifier { authorities, algorithms }));
    let Some((chain, key)) = &tls.identity else { return Ok(builder.with_no_client_auth()) };
    builder
        .with_client_auth_cert(read_pem(chain)?, read_pem::<PrivateKeyDer<'_>>(key)?.remove(0))
        .map_err(io::Error::other)
}

/// At least one item.
fn read_pem<T: PemObject>(path: &str) -> io::Result<Vec<T>> {
    let items: Result<Vec<T>, _> = T::pem_file_iter(path).and_then(Iterator::collect);
    let items = items.and_then(|items| if items.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(items) });
    items.map_err(|why| io::Error::other(format!("cannot read {path}: {why}")))
}
