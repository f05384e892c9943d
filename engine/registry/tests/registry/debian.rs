//! Debian's `docker-registry`, the reference implementation, as people run it: plain, with passwords, with a certificate of its own,
//! with a token server, and as a cache of another one.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use orch_oci::Reference;
use orch_registry::{Login, Logins, PushProgress};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};

use crate::depot::packed;
use crate::scripted::{Asked, CHUNK, Client, Reply, Server, assert_says, limits, words};

/// A registry in a process of its own, which ends with the test.
struct Registry {
    process: Child,
    host: String,
    _data: tempfile::TempDir,
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Registry {
    /// Starts a registry with these parts of its configuration; `None` where it is not installed.
    fn start(more: &str) -> Self {
        orch_test_needs::program("docker-registry");
        let data = tempfile::tempdir().unwrap();
        let file = data.path().join("config.yml");
        let root = data.path().join("data");
        // It says itself which port it got.
        let http = if more.starts_with("http:") { "" } else { "http:\n  addr: 127.0.0.1:0\n" };
        let text =
            format!("version: 0.1\nstorage:\n  filesystem:\n    rootdirectory: {}\n{http}{more}", root.display());
        std::fs::write(&file, text).unwrap();
        let mut process = Command::new("docker-registry")
            .arg("serve")
            .arg(&file)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut log = BufReader::new(process.stderr.take().unwrap()).lines();
        let mut seen = String::new();
        let host = loop {
            let line = log.next().unwrap_or_else(|| panic!("the registry has ended:\n{seen}")).unwrap();
            if let Some((_, rest)) = line.split_once("listening on ") {
                break rest.split(['"', ',']).next().unwrap().to_owned();
            }
            seen.push_str(&line);
            seen.push('\n');
        };
        // A full pipe would stop it.
        std::thread::spawn(move || log.map_while(Result::ok).for_each(drop));
        Self { process, host, _data: data }
    }
}

impl Registry {
    /// By a name instead of its address.
    fn named(mut self, name: &str) -> Self {
        self.host = self.host.replace("127.0.0.1", name);
        self
    }
}

/// Pushes an image and pulls it again.
async fn there_and_back(client: &Client, host: &str, logins: &Logins) {
    let image = packed(100_000);
    client.push(host, &image, logins).await.map_err(|error| words(&error)).unwrap();
    let pulled = client.image(&format!("{host}/app:1"), logins).await.map_err(|error| words(&error)).unwrap();
    assert_eq!(pulled.digest, image.digest);
    let layer = client.layer(&pulled, 0).await.unwrap();
    assert_eq!(client.layer(&pulled, 50_000).await.unwrap(), layer[50_000..]);
    assert_eq!(orch_oci::Digest::of(&layer), image.blobs[0].descriptor.digest);
}

fn me(host: &str, secret: &str) -> Login {
    Login { server: host.into(), username: "me".into(), secret: secret.into(), ..Login::default() }
}

#[tokio::test]
async fn a_plain_registry_takes_and_gives_images() {
    let registry = Registry::start("");
    let client = Client::new();
    there_and_back(&client, &registry.host, &Logins::default()).await;
    let missing = client.image(&format!("{}/app:2", registry.host), &Logins::default()).await.unwrap_err();
    assert_says(&words(&missing), &["does not have the tag 2; there are 1"]);
    let missing = client.image(&format!("{}/nothing:2", registry.host), &Logins::default()).await.unwrap_err();
    assert_says(&words(&missing), &["does not have a repository of this name"]);
    let found = client.registries.search(&format!("{}/ap", registry.host), 10, &Logins::default()).await.unwrap();
    assert_eq!(found[0].name, format!("{}/app", registry.host));
    assert_eq!(client.registries.search(&format!("{}/zz", registry.host), 10, &Logins::default()).await.unwrap(), []);
    let other = Reference::parse(&format!("{}/copy:1", registry.host)).unwrap();
    client.registries.push(&other, packed(100_000), &Logins::default(), &PushProgress::default()).await.unwrap();
}

#[tokio::test]
async fn a_local_registry_may_be_started_again_without_tls() {
    let (_, certificate, key) = certificates();
    let files = tempfile::tempdir().unwrap();
    std::fs::write(files.path().join("cert"), &certificate).unwrap();
    std::fs::write(files.path().join("key"), &key).unwrap();
    let path = files.path().display();
    let tls = format!("  tls:\n    certificate: {path}/cert\n    key: {path}/key\n");
    let first = Registry::start(&format!("http:\n  addr: 127.0.0.1:0\n{tls}"));
    let client = Client::new();
    there_and_back(&client, &first.host, &Logins::default()).await;
    let host = first.host.clone();
    drop(first);
    let second = Registry::start(&format!("http:\n  addr: {host}\n"));
    there_and_back(&client, &second.host, &Logins::default()).await;
}

#[tokio::test]
async fn a_registry_with_passwords_wants_the_right_one() {
    // What `htpasswd -nbBC4 me pw` says.
    let users = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(users.path(), "me:$2y$04$enKtP41r9uQrubdyr.iqLeqBwcbEwqnwq/ud6KfMOsrzLqmjHYx/u\n").unwrap();
    let registry =
        Registry::start(&format!("auth:\n  htpasswd:\n    realm: it\n    path: {}\n", users.path().display()));
    let client = Client::new();
    there_and_back(&client, &registry.host, &vec![me(&registry.host, "pw")].into()).await;
    client.registries.login(&me(&registry.host, "pw")).await.unwrap();
    let error = client.registries.login(&me(&registry.host, "no")).await.unwrap_err();
    assert_says(&words(&error), &["refuses the login of me", "authentication required"]);
    let error = client.push(&registry.host, &packed(1000), &Logins::default()).await.unwrap_err();
    assert_says(&words(&error), &["cannot push", "wants a login"]);
}

/// A CA, and a certificate of it for 127.0.0.1.
fn certificates() -> (String, String, String) {
    let authority_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = params.self_signed(&authority_key).unwrap();
    let issuer = Issuer::new(params, authority_key);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let names = vec!["127.0.0.1".to_owned(), "elsewhere.test".to_owned()];
    let certificate = CertificateParams::new(names).unwrap().signed_by(&key, &issuer).unwrap();
    (authority.pem(), certificate.pem(), key.serialize_pem())
}

#[tokio::test]
async fn a_certificate_of_an_own_authority_is_accepted_when_it_is_configured() {
    let (authority, certificate, key) = certificates();
    let files = tempfile::tempdir().unwrap();
    std::fs::write(files.path().join("cert"), &certificate).unwrap();
    std::fs::write(files.path().join("key"), &key).unwrap();
    let path = files.path().display();
    let http = format!("http:\n  addr: 127.0.0.1:0\n  tls:\n    certificate: {path}/cert\n    key: {path}/key\n");
    let registry = Registry::start(&http);
    let host = registry.host.replace("127.0.0.1", "elsewhere.test");
    let client = Client::with(limits(), &[(&format!("etc/docker/certs.d/{host}/ca.crt"), &certificates().0)]);
    let error = client.image(&format!("{host}/app:1"), &Logins::default()).await.unwrap_err();
    assert_says(&words(&error), &["certificate is not accepted", &format!("/etc/docker/certs.d/{host}/ca.crt")]);
    assert!(!error.is_transient());
    let client = Client::with(limits(), &[(&format!("etc/docker/certs.d/{host}/ca.crt"), &authority)]);
    there_and_back(&client, &host, &Logins::default()).await;
    // Only a registry that requires a client certificate gets it.
    let asking = http.replace("    key:", &format!("    clientcas: [{path}/ca]\n    key:"));
    std::fs::write(files.path().join("ca"), &authority).unwrap();
    let strict = Registry::start(&asking);
    let strict = strict.named("elsewhere.test");
    let folder = format!("etc/docker/certs.d/{}", strict.host);
    let (ca, mine, secret) = (format!("{folder}/ca.crt"), format!("{folder}/me.cert"), format!("{folder}/me.key"));
    let client = Client::with(limits(), &[(&ca, &authority)]);
    client.push(&strict.host, &packed(1000), &Logins::default()).await.unwrap_err();
    let client = Client::with(limits(), &[(&ca, &authority), (&mine, &certificate), (&secret, &key)]);
    there_and_back(&client, &strict.host, &Logins::default()).await;
    // An address of this host needs none, and one that is configured as plain gets an explanation.
    there_and_back(&Client::new(), &registry.host, &Logins::default()).await;
    let file = format!("[registry.\"plain.test\"]\nserver = \"http://{}\"\n", registry.host);
    let client = Client::with(limits(), &[("etc/orch/registries.toml", &file)]);
    let error = client.image("plain.test/app:1", &Logins::default()).await.unwrap_err();
    assert_says(&words(&error), &["is configured as a registry without TLS, but has it"]);
}

/// A token server for one user, which signs what it gives as the registry wants it.
struct Signer {
    key: EcdsaKeyPair,
    certificate: String,
    random: SystemRandom,
}

impl Signer {
    fn answer(&self, asked: &Asked) -> Reply {
        let url = reqwest::Url::parse(&format!("http://localhost{}", asked.path)).unwrap();
        let known = asked.header("authorization") == format!("Basic {}", STANDARD.encode("me:pw"));
        if !known && !asked.header("authorization").is_empty() {
            return Reply::new(401, r#"{"details":"incorrect username or password"}"#);
        }
        let scopes = url.query_pairs().filter(|(name, _)| name == "scope").map(|(_, value)| value.into_owned());
        let access: Vec<_> = scopes
            .map(|scope| {
                let [kind, name, actions] = scope.splitn(3, ':').collect::<Vec<_>>()[..] else { panic!("{scope}") };
                // Without a login one may only read.
                let actions: Vec<_> = actions.split(',').filter(|action| known || *action == "pull").collect();
                serde_json::json!({ "type": kind, "name": name, "actions": actions })
            })
            .collect();
        let now = jiff::Timestamp::now().as_second();
        let head = serde_json::json!({ "typ": "JWT", "alg": "ES256", "x5c": [self.certificate] });
        let claims = serde_json::json!({
            "iss": "issuer", "aud": "service", "sub": "me", "jti": "1", "nbf": now - 10, "iat": now, "exp": now + 60, "access": access,
        });
        let text =
            format!("{}.{}", URL_SAFE_NO_PAD.encode(head.to_string()), URL_SAFE_NO_PAD.encode(claims.to_string()));
        let signature = URL_SAFE_NO_PAD.encode(self.key.sign(&self.random, text.as_bytes()).unwrap());
        Reply::new(200, serde_json::json!({ "token": format!("{text}.{signature}") }).to_string())
    }
}

#[tokio::test]
async fn a_token_server_decides_who_may_push() {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = CertificateParams::new(Vec::new()).unwrap().self_signed(&key).unwrap();
    let random = SystemRandom::new();
    let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.serialized_der(), &random).unwrap();
    let signer = Signer { key: pair, certificate: STANDARD.encode(certificate.der()), random };
    let tokens = Server::start(move |asked| signer.answer(asked)).await;
    let bundle = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(bundle.path(), certificate.pem()).unwrap();
    let auth = format!(
        "auth:\n  token:\n    realm: http://{}/token\n    service: service\n    issuer: issuer\n    rootcertbundle: {}\n",
        tokens.host,
        bundle.path().display()
    );
    let registry = Registry::start(&auth);
    let client = Client::new();
    let logins: Logins = vec![me(&registry.host, "pw")].into();
    there_and_back(&client, &registry.host, &logins).await;
    client.registries.login(&me(&registry.host, "pw")).await.unwrap();
    let error = client.registries.login(&me(&registry.host, "no")).await.unwrap_err();
    assert_says(&words(&error), &["refuses the login of me: incorrect username or password"]);
    // Pulling needs no login and works with an outdated password; pushing needs a login.
    let image =
        client.image(&format!("{}/app:1", registry.host), &vec![me(&registry.host, "old")].into()).await.unwrap();
    assert_says(&image.warnings.join("\n"), &["continuing without a login"]);
    let error = client.push(&registry.host, &packed(1000), &Logins::default()).await.unwrap_err();
    assert_says(&words(&error), &["wants a login", "authentication required"]);
    // A cross-repository mount needs a token for both repositories.
    let copy = format!("{}/copy:1", registry.host);
    let mut image = packed(100_000);
    Arc::get_mut(&mut image).unwrap().blobs[0].sources = vec![format!("{}/app", registry.host)];
    let target = Reference::parse(&copy).unwrap();
    client.registries.push(&target, Arc::clone(&image), &logins, &PushProgress::default()).await.unwrap();
    let scopes: Vec<String> =
        tokens.lines().into_iter().filter(|line| line.contains("copy") && line.contains("app")).collect();
    assert_eq!(scopes.len(), 1, "{:?}", tokens.lines());
    assert_eq!(client.image(&copy, &logins).await.unwrap().digest, image.digest);
}

#[tokio::test]
async fn a_cache_of_another_registry_serves_its_images() {
    let upstream = Registry::start("");
    there_and_back(&Client::new(), &upstream.host, &Logins::default()).await;
    let cache = Registry::start(&format!("proxy:\n  remoteurl: http://{}\n", upstream.host));
    let file = format!(
        "[registry.\"docker.io\"]\nmirrors = [\"http://{}\"]\nserver = \"http://{}\"\n",
        cache.host, upstream.host
    );
    let client = Client::with(limits(), &[("etc/orch/registries.toml", &file)]);
    let image = client.image("docker.io/me/app:1", &Logins::default()).await;
    // The cache has no repository of that name.
    assert_says(&words(&image.unwrap_err()), &["does not have a repository of this name", "(before it, "]);
    let client = Client::new();
    let image = client.image(&format!("{}/app:1", cache.host), &Logins::default()).await.unwrap();
    // Its cache is empty, and it ignores the requested range.
    let rest = client.layer(&image, 60_000).await.unwrap();
    assert_eq!(rest, client.layer(&image, 0).await.unwrap()[60_000..]);
    // Other clients can read its answers.
    orch_test_needs::program("skopeo");
    let skopeo = Command::new("skopeo")
        .args(["inspect", "--tls-verify=false", &format!("docker://{}/app:1", cache.host)])
        .output();
    assert_says(&String::from_utf8_lossy(&skopeo.unwrap().stdout), &[&image.digest.to_string()]);
}

/// Passes connections on to a registry, and cuts the first one that brings more than so many bytes.
async fn relay(to: &str, bytes: u64) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (host, to) = (listener.local_addr().unwrap().to_string(), to.to_owned());
    tokio::spawn(async move {
        let cut = Arc::new(AtomicBool::new(false));
        while let Ok((client, _)) = listener.accept().await {
            let (registry, cut) = (TcpStream::connect(&to).await.unwrap(), Arc::clone(&cut));
            tokio::spawn(async move {
                let (mut from_client, mut to_client) = client.into_split();
                let (mut from_registry, mut to_registry) = registry.into_split();
                let up = async {
                    let _ = tokio::io::copy(&mut (&mut from_client).take(bytes), &mut to_registry).await;
                    // What a client says in smaller requests stays below the limit, or comes after the cut.
                    if cut.swap(true, Ordering::Relaxed) {
                        let _ = tokio::io::copy(&mut from_client, &mut to_registry).await;
                    }
                };
                tokio::select! {
                    () = up => {}
                    _ = tokio::io::copy(&mut from_registry, &mut to_client) => {}
                }
            });
        }
    });
    host
}

#[tokio::test]
async fn an_upload_that_broke_off_is_repeated() {
    let registry = Registry::start("");
    let host = relay(&registry.host, 3 * CHUNK as u64).await;
    let image = packed(8 * CHUNK);
    let client = Client::new();
    client.push(&host, &image, &Logins::default()).await.map_err(|error| words(&error)).unwrap();
    let pulled = client.image(&format!("{host}/app:1"), &Logins::default()).await.unwrap();
    assert_eq!(pulled.digest, image.digest);
}
