//! The CA for development. People add it to their browsers, so it is limited to local names, and is not that of the cluster.

use std::time::{Duration, SystemTime};

use orch_assignment::KeyedChain;
use orch_spec::ingress::host::LOCAL_DOMAINS;
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
};

use crate::certificate::keyed;

const DAY: Duration = Duration::from_secs(86_400);
/// People trust it once.
const AUTHORITY_DAYS: u32 = 20 * 365;
/// Below the limits of all browsers.
const CERTIFICATE_DAYS: u32 = 90;

fn params(
    hosts: Vec<String>,
    organisation: &str,
    now: SystemTime,
    days: u32,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, organisation);
    // The clock of a client may be behind.
    (params.not_before, params.not_after) = ((now - DAY).into(), (now + DAY * days).into());
    Ok(params)
}

/// Creates the CA of a cluster.
///
/// # Errors
/// When the host has no random numbers.
pub fn authority(cluster: &str, now: SystemTime) -> Result<KeyedChain, rcgen::Error> {
    let (mut params, key) =
        (params(Vec::new(), "orch", now, AUTHORITY_DAYS)?, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?);
    params.distinguished_name.push(DnType::CommonName, format!("orch local authority {cluster:.12}"));
    // It is never replaced, so its beginning must not come from a clock that may be ahead.
    params.not_before = SystemTime::UNIX_EPOCH.into();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: LOCAL_DOMAINS.map(|domain| GeneralSubtree::DnsName(domain.to_owned())).into(),
        excluded_subtrees: [CidrSubnet::V4([0; 4], [0; 4]), CidrSubnet::V6([0; 16], [0; 16])]
            .map(GeneralSubtree::IpAddress)
            .into(),
    });
    Ok(keyed(params.self_signed(&key)?.pem(), key.serialize_pem()))
}

/// A self-signed certificate for no name. With it a balancer in front gets a handshake, and a browser says what is wrong.
///
/// # Errors
/// When the host has no random numbers.
pub fn stand_in(now: SystemTime) -> Result<KeyedChain, rcgen::Error> {
    let (params, key) = (
        params(Vec::new(), "orch ingress stand-in", now, AUTHORITY_DAYS)?,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
    );
    Ok(keyed(params.self_signed(&key)?.pem(), key.serialize_pem()))
}

/// Issues a certificate.
///
/// # Errors
/// When the CA cannot be read.
pub fn issue(authority: &KeyedChain, host: &str, now: SystemTime) -> Result<KeyedChain, rcgen::Error> {
    let [own, own_key] = [&authority.chain, &authority.key].map(|pem| String::from_utf8_lossy(&pem.0));
    let issuer = Issuer::from_ca_cert_pem(&own, KeyPair::from_pem(&own_key)?)?;
    let (mut params, key) = (
        params(vec![host.to_owned()], "orch ingress", now, CERTIFICATE_DAYS)?,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
    );
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    Ok(keyed(params.signed_by(&key, &issuer)?.pem(), key.serialize_pem()))
}

#[cfg(test)]
mod tests {
    use rustls::client::verify_server_cert_signed_by_trust_anchor;
    use rustls::pki_types::UnixTime;

    use super::*;
    use crate::certificate::{Certificate, chain};

    #[test]
    fn authority_of_a_clock_that_was_ahead_is_valid_today() {
        let early = authority("c", SystemTime::now() + DAY * 365).unwrap();
        assert_eq!(Certificate::read(&early).unwrap().not_before, 0);
    }

    #[test]
    fn clients_believe_it_for_local_names_only() {
        let authority = authority("c", SystemTime::now()).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(chain(&authority.chain.0).unwrap());
        let algorithms = orch_https::provider().signature_verification_algorithms.all;
        let is_believed = |host| {
            let issued = Certificate::read(&issue(&authority, host, SystemTime::now()).unwrap()).unwrap();
            assert!(issued.covers(host) && !issued.covers("other.test"));
            let first = (&issued.key.cert[0]).try_into().unwrap();
            verify_server_cert_signed_by_trust_anchor(&first, &roots, &[], UnixTime::now(), algorithms).is_ok()
        };
        assert_eq!(
            ["a.test", "*.a.home.arpa", "bank.example.com", "192.0.2.1"].map(is_believed),
            [true, true, false, false]
        );
    }
}
