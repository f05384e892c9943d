//! Certificates as people make them with `openssl`, and redirects that leave TLS.

use std::process::Command;
use std::sync::Arc;

use orch_registry::{Login, Logins};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedProtocolVersion};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::scripted::{Client, Contents, Reply, Server, assert_says, limits, words};

/// Puts TLS before a server, and returns `elsewhere.test:port`.
async fn with_tls(server: &Server, certificate: &str, key: &str, version: &'static SupportedProtocolVersion) -> String {
    let provider = orch_https::provider();
    let key = provider.key_provider.load_private_key(PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap()).unwrap();
    let identity = CertifiedKey::new(vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()], key);
    let builder = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[version]).unwrap();
    let config = builder.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    let (acceptor, to) = (TlsAcceptor::from(Arc::new(config)), server.host.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = format!("elsewhere.test:{}", listener.local_addr().unwrap().port());
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (acceptor, to) = (acceptor.clone(), to.clone());
            tokio::spawn(async move {
                if let Ok(mut client) = acceptor.accept(socket).await {
                    let _ =
                        tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(to).await.unwrap()).await;
                }
            });
        }
    });
    host
}

async fn registry() -> Server {
    let contents = Contents::new();
    Server::start(move |asked| contents.serve(asked)).await
}

/// One certificate for the CA and the server, as `openssl req -x509` makes it, and its key.
fn own_authority(name: &str, years: (i32, i32)) -> (String, String) {
    let (key, mut params) = (
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        CertificateParams::new([name.to_owned()]).unwrap(),
    );
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    (params.not_before, params.not_after) = (date_time_ymd(years.0, 1, 1), date_time_ymd(years.1, 1, 1));
    (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
}

const VALID: (i32, i32) = (2000, 3000);

/// A client with these files in `certs.d` of a host.
fn with_certificates(host: &str, files: &[(&str, &str)]) -> Client {
    let paths: Vec<String> = files.iter().map(|(name, _)| format!("etc/docker/certs.d/{host}/{name}")).collect();
    let files: Vec<(&str, &str)> = paths.iter().zip(files).map(|(path, (_, text))| (path.as_str(), *text)).collect();
    Client::with(limits(), &files)
}

/// The error of a pull; empty if it succeeds.
async fn pull(host: &str, files: &[(&str, &str)]) -> String {
    let pulled = with_certificates(host, files).image(&format!("{host}/app:1"), &Logins::default()).await;
    pulled.err().map(|error| words(&error)).unwrap_or_default()
}

#[tokio::test]
async fn server_may_present_the_configured_certificate_itself() {
    let server = registry().await;
    let (certificate, key) = own_authority("elsewhere.test", VALID);
    let host = with_tls(&server, &certificate, &key, &TLS13).await;
    assert_eq!(pull(&host, &[("ca.crt", &certificate)]).await, "");
    let (other, other_key) = own_authority("elsewhere.test", VALID);
    assert_says(&pull(&host, &[("ca.crt", &other)]).await, &["certificate of a CA", "/ca.crt"]);
    // The certificate alone is public.
    let host = with_tls(&server, &certificate, &other_key, &TLS13).await;
    assert_says(&pull(&host, &[("ca.crt", &certificate)]).await, &["not accepted"]);
    for (name, years, reason) in [
        ("other.test", VALID, "not valid for name"),
        ("elsewhere.test", (2000, 2001), "has expired"),
        ("elsewhere.test", (2999, 3000), "not valid yet"),
    ] {
        let (certificate, key) = own_authority(name, years);
        let host = with_tls(&server, &certificate, &key, &TLS13).await;
        assert_says(&pull(&host, &[("ca.crt", &certificate)]).await, &[reason]);
    }
}

/// A CA on a curve, a certificate that it signs with a hash, and that one's key.
fn issued(curve: &str, hash: &str, has_names: bool) -> [String; 3] {
    orch_test_needs::program("openssl");
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("names"), "subjectAltName=DNS:elsewhere.test\n").unwrap();
    let new_key = "-nodes -newkey ec -pkeyopt ec_paramgen_curve";
    let names = if has_names { "-extfile names" } else { "" };
    for command in [
        format!("req -x509 {new_key}:{curve} -subj /CN=authority -keyout ca.key -out ca"),
        format!("req {new_key}:P-256 -subj /CN=elsewhere.test -keyout key -out request"),
        format!("x509 -req -in request -CA ca -CAkey ca.key -set_serial 2 -{hash} {names} -out certificate"),
    ] {
        let output = Command::new("openssl").args(command.split_whitespace()).current_dir(&folder).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    ["ca", "certificate", "key"].map(|name| std::fs::read_to_string(folder.path().join(name)).unwrap())
}

#[tokio::test]
async fn unsupported_algorithms_are_named_with_a_way_out() {
    let server = registry().await;
    for (curve, hash) in [("P-521", "sha256"), ("P-384", "sha512")] {
        let [authority, certificate, key] = issued(curve, hash, true);
        let host = with_tls(&server, &certificate, &key, &TLS13).await;
        let error = pull(&host, &[("ca.crt", &authority)]).await;
        assert_says(&error, &["P-521 or ECDSA with SHA-512", "put the server's own certificate into"]);
        assert_eq!(pull(&host, &[("ca.crt", &certificate)]).await, "");
    }
}

/// Without extensions, OpenSSL 3.0 issues a certificate of X.509 version 1.
fn version_1() -> [String; 3] {
    let [authority, certificate, key] = issued("P-256", "sha256", false);
    let der = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
    assert_eq!(x509_parser::parse_x509_certificate(&der).unwrap().1.version().0, 0, "openssl made another version");
    [authority, certificate, key]
}

#[tokio::test]
async fn certificates_of_version_1_serve_clients_and_insecure_registries() {
    let server = registry().await;
    let [authority, old, old_key] = version_1();
    let (certificate, key) = own_authority("elsewhere.test", VALID);
    for version in [&TLS12, &TLS13] {
        let host = with_tls(&server, &old, &old_key, version).await;
        // Without configured certificates, a registry on this host is insecure.
        assert_eq!(pull(&host, &[]).await, "");
        assert_says(&pull(&host, &[("ca.crt", &authority)]).await, &["X.509 version 1", "subjectAltName"]);
        assert_says(&pull(&with_tls(&server, &old, &key, version).await, &[]).await, &["not accepted"]);
    }
    let host = with_tls(&server, &certificate, &key, &TLS13).await;
    assert_eq!(pull(&host, &[("ca.crt", &certificate), ("me.cert", &old), ("me.key", &old_key)]).await, "");
    let mixed = pull(&host, &[("ca.crt", &certificate), ("me.cert", &old), ("me.key", &key)]).await;
    assert_says(&mixed, &["me.cert: it does not belong to the key"]);
}

#[tokio::test]
async fn only_content_with_a_digest_follows_a_redirect_to_http() {
    let (storage, contents) = (registry().await, Contents::new());
    let (bytes, to) = (contents.layer_bytes.clone(), storage.host.clone());
    let server = Server::start(move |asked| {
        if asked.header("authorization").is_empty() {
            Reply::new(401, "").header("www-authenticate", "Basic")
        } else if asked.path.contains("/blobs/") || asked.path.contains("/moved/") {
            Reply::new(307, "").header("location", &format!("http://{to}{}", asked.path))
        } else {
            contents.serve(asked)
        }
    })
    .await;
    let (certificate, key) = own_authority("elsewhere.test", VALID);
    let host = with_tls(&server, &certificate, &key, &TLS13).await;
    let login = Login { server: host.clone(), username: "me".into(), secret: "pw".into(), ..Login::default() };
    let (client, logins) = (with_certificates(&host, &[("ca.crt", &certificate)]), vec![login].into());
    let image = client.image(&format!("{host}/app:1"), &logins).await.unwrap();
    assert_eq!(client.layer(&image, 0).await.unwrap(), bytes);
    let by_tag = format!("{host}/moved/app:1");
    assert_says(&words(&client.image(&by_tag, &logins).await.unwrap_err()), &["from https to unencrypted http"]);
    // For an insecure registry a tag follows, too.
    Client::new().image(&by_tag, &logins).await.unwrap();
    assert!(storage.asked().iter().all(|asked| asked.header("authorization").is_empty()));
}
