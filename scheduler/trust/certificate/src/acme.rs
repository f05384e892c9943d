//! Orders by ACME, with the challenge HTTP-01. The proxies answer it from the token and the account's thumbprint.

use std::cell::Cell;
use std::ops::Range;
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::StatusCode;
use hyper::header::RETRY_AFTER;
use instant_acme::{
    AuthorizationStatus, BodyWrapper, BytesResponse, CertificateIdentifier, ChallengeType, Error, ExternalAccountKey,
    HttpClient, Identifier, Key, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use orch_assignment::KeyedChain;
use reqwest::Url;
use reqwest::dns::Resolve;
use rustls::RootCertStore;
use rustls::pki_types::PrivatePkcs8KeyDer;

use crate::certificate::{chain, keyed};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// A chain has a few kilobytes.
const MAX_ANSWER_BYTES: usize = 1 << 20;
/// CAs check a name within seconds, but may wait for a silent server of it.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(90));

/// The library repeats a request with a refused nonce twice. After that, the whole step is repeated.
const NONCE_ATTEMPTS: usize = 5;
/// The longest `Retry-After` that counts. Let's Encrypt's limits last a week.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(7 * 86_400);

tokio::task_local! {
    /// The `Retry-After` of the last refusal, which the library does not pass on.
    static RETRY_AT: Cell<Option<SystemTime>>;
}

/// Why a step has failed.
#[derive(Debug, Clone)]
pub struct Failure {
    /// A sentence.
    pub text: String,
    /// When the CA wants to be asked again.
    pub retry_at: Option<SystemTime>,
}

impl<T: Into<String>> From<T> for Failure {
    fn from(text: T) -> Self {
        Self { text: text.into(), retry_at: None }
    }
}

/// What a CA says about the renewal of a certificate (ARI).
#[derive(Debug)]
pub struct Renewal {
    /// When it should happen.
    pub window: Range<SystemTime>,
    /// When to ask again.
    pub ask_after: Duration,
}

/// A CA.
#[derive(Clone)]
pub struct Directory {
    url: Url,
    client: reqwest::Client,
}

/// An account there.
#[derive(Clone)]
pub struct Account(instant_acme::Account);

fn has_type(error: &Error, name: &str) -> bool {
    matches!(error, Error::Api(problem) if problem.r#type.as_deref().and_then(|it| it.rsplit(':').next()) == Some(name))
}

/// Runs a step, again if the CA keeps refusing nonces.
async fn attempt<T, F: Future<Output = Result<T, Error>>>(step: impl Fn() -> F) -> Result<T, Failure> {
    let repeat = async {
        let mut left = NONCE_ATTEMPTS;
        loop {
            left -= 1;
            match step().await {
                Err(error) if left > 0 && has_type(&error, "badNonce") => {}
                result => {
                    return result
                        .map_err(|error| Failure { text: describe(error), retry_at: RETRY_AT.with(Cell::get) });
                }
            }
        }
    };
    RETRY_AT.scope(Cell::new(None), repeat).await
}

fn retry_at(response: &reqwest::Response) -> Option<SystemTime> {
    let is_refusal = [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE].contains(&response.status());
    let (text, now) = (response.headers().get(RETRY_AFTER).filter(|_| is_refusal)?.to_str().ok()?, SystemTime::now());
    let until_date = || httpdate::parse_http_date(text).ok()?.duration_since(now).ok();
    Some(now + text.parse().ok().map(Duration::from_secs).or_else(until_date)?.min(MAX_RETRY_AFTER))
}

fn identifier(pair: &KeyedChain) -> Option<CertificateIdentifier<'static>> {
    CertificateIdentifier::try_from(chain(&pair.chain.0).ok()?.first()?).ok()
}

/// The deepest cause says the most: the others only repeat the URL.
fn describe(error: Error) -> String {
    match error {
        _ if has_type(&error, "externalAccountRequired") => {
            "the CA demands an external account; set --acme-eab-kid and --acme-eab-hmac-key with `orch ingress update`"
                .to_owned()
        }
        Error::Str(text) => text.to_owned(),
        Error::Api(problem) => problem.detail.clone().unwrap_or_else(|| problem.to_string()),
        Error::Other(error) => {
            let causes = std::iter::successors(Some(&*error as &dyn std::error::Error), |error| error.source());
            format!("cannot reach the CA: {}", causes.last().unwrap_or(&*error))
        }
        other => format!("the CA has sent no valid answer: {other}"),
    }
}

impl HttpClient for Directory {
    fn request(
        &self,
        request: hyper::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let (client, failed) = (self.client.clone(), |error: reqwest::Error| Error::Other(error.into()));
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let request = hyper::Request::from_parts(head, body.to_bytes()).try_into().map_err(failed)?;
            let response = client.execute(request).await.map_err(failed)?;
            // Outside of `attempt`, the time has no reader.
            let _ = RETRY_AT.try_with(|time| time.set(retry_at(&response)));
            Ok(hyper::Response::from(response).map(|body| Limited::new(body, MAX_ANSWER_BYTES)).into())
        })
    }
}

impl Directory {
    /// Sends nothing. `roots`: PEM, or empty for those of the host.
    ///
    /// # Errors
    /// When one of the two is not valid.
    pub fn new(url: &str, roots: &str) -> Result<Self, String> {
        let parsed = Url::parse(url).ok().filter(|url| url.scheme() == "https");
        let url = parsed.ok_or_else(|| format!("the ACME directory {url:?} is no URL with https://"))?;
        let mut store = RootCertStore::empty();
        if !roots.is_empty() && store.add_parsable_certificates(chain(roots.as_bytes()).unwrap_or_default()).0 == 0 {
            return Err("the roots of the ACME directory are no certificates in PEM format".to_owned());
        }
        let client = orch_https::client(&url, store).https_only(true).timeout(REQUEST_TIMEOUT).build();
        Ok(Self { url, client: client.map_err(|error| error.to_string())? })
    }

    /// Finds or creates the account of a key, and so agrees to the CA's terms. Returns it with its key, PKCS #8.
    ///
    /// `binding`: key ID and HMAC key of an external account. A new account is then bound to it, and has a new key.
    ///
    /// # Errors
    /// The CA's.
    pub async fn account(
        &self,
        key: Option<&[u8]>,
        binding: Option<(&str, &[u8])>,
        email: &str,
    ) -> Result<(Account, Vec<u8>), Failure> {
        let contact = format!("mailto:{email}");
        let contacts = Vec::from_iter((!email.is_empty()).then_some(contact.as_str()));
        let (account, key) = attempt(|| self.open(key, binding, &contacts)).await?;
        if !contacts.is_empty() {
            attempt(|| account.update_contacts(&contacts)).await?;
        }
        Ok((Account(account), key))
    }

    async fn open(
        &self,
        key: Option<&[u8]>,
        binding: Option<(&str, &[u8])>,
        contact: &[&str],
    ) -> Result<(instant_acme::Account, Vec<u8>), Error> {
        let (builder, url) =
            (|| instant_acme::Account::builder_with_http(Box::new(self.clone())), || self.url.to_string());
        if let Some(key) = key {
            let der = PrivatePkcs8KeyDer::from(key.to_vec());
            let pair = (Key::from_pkcs8_der(der.clone_key())?, der.into());
            let found = match binding {
                None => builder().create_from_key(pair, url()).await,
                Some(_) => builder().from_key(pair, url()).await,
            };
            // Some CAs accept a binding only once, so it is used only if the key is unknown.
            if binding.is_none() || !matches!(&found, Err(error) if has_type(error, "accountDoesNotExist")) {
                return Ok((found?.0, key.to_vec()));
            }
        }
        let new = NewAccount { contact, terms_of_service_agreed: true, only_return_existing: false };
        let binding = binding.map(|(id, key)| ExternalAccountKey::new(id.to_owned(), key));
        let (account, credentials) = builder().create(&new, url(), binding.as_ref()).await?;
        Ok((account, credentials.private_key().secret_pkcs8_der().to_vec()))
    }
}

/// Whether a name has an address. An order for one that has none would only count against the CA's limits.
pub async fn resolves(host: &str) -> bool {
    let Ok(name) = format!("{host}.").parse() else { return false };
    orch_https::SystemResolver.resolve(name).await.is_ok()
}

impl Account {
    /// What the proxies need to answer challenges.
    pub fn thumbprint(&self) -> &str {
        self.0.key_thumbprint()
    }

    /// Orders a certificate with a new key. `publish` returns when the proxies answer a token.
    ///
    /// # Errors
    /// The CA's.
    pub async fn order<F: Future<Output = ()>>(
        &self,
        host: &str,
        replaced: Option<&KeyedChain>,
        publish: impl Fn(String) -> F,
    ) -> Result<KeyedChain, Failure> {
        attempt(|| self.try_order(host, replaced.and_then(identifier), &publish)).await
    }

    async fn try_order<F: Future<Output = ()>>(
        &self,
        host: &str,
        replaced: Option<CertificateIdentifier<'static>>,
        publish: impl Fn(String) -> F,
    ) -> Result<KeyedChain, Error> {
        let names = [Identifier::Dns(host.to_owned())];
        let mut renewal = None;
        // A renewal is exempt from the CA's limits. A CA may not know the field, or that certificate.
        if let Some(replaced) = replaced {
            renewal = self.0.new_order(&NewOrder::new(&names).replaces(replaced)).await.ok();
        }
        let mut order = match renewal {
            Some(order) => order,
            None => self.0.new_order(&NewOrder::new(&names)).await?,
        };
        if let Some(mut authorization) = order.authorizations().next().await.transpose()?
            && authorization.status == AuthorizationStatus::Pending
        {
            let mut challenge =
                authorization.challenge(ChallengeType::Http01).ok_or("the CA does not offer HTTP-01")?;
            publish(challenge.token.clone()).await;
            challenge.set_ready().await?;
        }
        match order.poll_ready(&POLLING).await {
            Ok(OrderStatus::Ready) => {}
            Err(error) if has_type(&error, "badNonce") => return Err(error),
            other => {
                return Err(failed_challenge(&mut order)
                    .await
                    .or(other.err())
                    .unwrap_or("the CA has refused the order".into()));
            }
        }
        let (key, request) = new_request(host).map_err(|error| Error::Other(error.into()))?;
        order.finalize_csr(request.der()).await?;
        Ok(keyed(order.poll_certificate(&POLLING).await?, key.serialize_pem()))
    }

    /// What the CA says about the renewal of a certificate; `None` if it says nothing.
    pub async fn renewal(&self, pair: &KeyedChain) -> Option<Renewal> {
        let (info, ask_after) = self.0.renewal_info(&identifier(pair)?).await.ok()?;
        let window = info.suggested_window.start.into()..info.suggested_window.end.into();
        (window.start < window.end).then_some(Renewal { window, ask_after })
    }
}

/// A key, and the request to certify it. The library's own choice is P-384, with which each handshake of the proxy costs more.
fn new_request(host: &str) -> Result<(rcgen::KeyPair, rcgen::CertificateSigningRequest), rcgen::Error> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = rcgen::CertificateParams::new([host.to_owned()])?;
    params.distinguished_name = rcgen::DistinguishedName::new();

    let request = params.serialize_request(&key)?;
    Ok((key, request))
}

/// What the CA has seen in place of the right answer.
async fn failed_challenge(order: &mut Order) -> Option<Error> {
    let mut all = order.authorizations();
    let mut first = all.next().await?.ok()?;
    first.refresh().await.ok()?.challenges.iter().find_map(|challenge| challenge.error.clone()).map(Error::Api)
}
