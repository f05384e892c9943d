//! Orders by ACME, with the challenge HTTP-01. The proxies answer it from the account's thumbprint alone.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use instant_acme::{
    AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, Error, HttpClient, Identifier, Key, NewOrder,
    Order, OrderStatus, RetryPolicy,
};
use orch_spec::assignment::KeyedChain;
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

/// A CA.
pub struct Directory {
    url: Url,
    client: reqwest::Client,
}

/// An account there.
#[derive(Clone)]
pub struct Account(instant_acme::Account);

/// The deepest cause says the most: the others only repeat the URL.
fn describe(error: Error) -> String {
    match error {
        Error::Api(problem) => problem.detail.clone().unwrap_or_else(|| problem.to_string()),
        Error::Other(error) => {
            let causes = std::iter::successors(Some(&*error as &dyn std::error::Error), |error| error.source());
            format!("cannot reach the authority: {}", causes.last().unwrap_or(&*error))
        }
        other => format!("the authority has sent no valid answer: {other}"),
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
            let response = hyper::Response::from(client.execute(request).await.map_err(failed)?);
            Ok(response.map(|body| Limited::new(body, MAX_ANSWER_BYTES)).into())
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

    /// Finds or creates the account of a key, and so agrees to the CA's terms.
    ///
    /// # Errors
    /// The CA's.
    pub async fn account(self, key: &[u8], email: &str) -> Result<Account, String> {
        let (der, url) = (PrivatePkcs8KeyDer::from(key.to_vec()), self.url.to_string());
        let key = (Key::from_pkcs8_der(der.clone_key()).map_err(describe)?, der.into());
        let builder = instant_acme::Account::builder_with_http(Box::new(self));
        let (account, _) = builder.create_from_key(key, url).await.map_err(describe)?;
        if !email.is_empty() {
            account.update_contacts(&[&format!("mailto:{email}")]).await.map_err(describe)?;
        }
        Ok(Account(account))
    }
}

/// A new key for an account, PKCS #8.
///
/// # Errors
/// When the host has no random numbers.
pub fn new_key() -> Result<Vec<u8>, String> {
    Key::generate_pkcs8().map(|(_, der)| der.secret_pkcs8_der().to_vec()).map_err(describe)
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

    /// Orders a certificate with a new key.
    ///
    /// # Errors
    /// The CA's.
    pub async fn order(&self, host: &str) -> Result<KeyedChain, String> {
        let names = [Identifier::Dns(host.to_owned())];
        let mut order = self.0.new_order(&NewOrder::new(&names)).await.map_err(describe)?;
        if let Some(mut authorization) = order.authorizations().next().await.transpose().map_err(describe)?
            && authorization.status == AuthorizationStatus::Pending
        {
            let mut challenge =
                authorization.challenge(ChallengeType::Http01).ok_or("the authority does not offer HTTP-01")?;
            challenge.set_ready().await.map_err(describe)?;
        }
        match order.poll_ready(&POLLING).await {
            Ok(OrderStatus::Ready) => {}
            other => {
                return Err(failed_challenge(&mut order)
                    .await
                    .or(other.err())
                    .map_or_else(|| "the authority has refused the order".to_owned(), describe));
            }
        }
        let key = order.finalize().await.map_err(describe)?;
        Ok(keyed(order.poll_certificate(&POLLING).await.map_err(describe)?, key))
    }
}

/// What the CA has seen in place of the right answer.
async fn failed_challenge(order: &mut Order) -> Option<Error> {
    let mut all = order.authorizations();
    let mut first = all.next().await?.ok()?;
    first.refresh().await.ok()?.challenges.iter().find_map(|challenge| challenge.error.clone()).map(Error::Api)
}
