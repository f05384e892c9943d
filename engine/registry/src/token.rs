//! Tokens of registries: fetched once for concurrent requests, and cached until they expire.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use orch_oci::Digest;
use parking_lot::Mutex;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use reqwest::{Method, StatusCode, Url};
use serde::Deserialize;

use crate::address::Reach;
use crate::body;
use crate::failure::Failure;
use crate::login::Login;
use crate::tls::Trust;
use crate::transport::{Payload, Request, Transport, shown};
use crate::wait::Wait;

/// The lifetime that the token specification guarantees.
const TOKEN_SECONDS_MIN: u64 = 60;

/// Tokens are not used in their last seconds: the registry would see them expired.
const TOKEN_MARGIN: Duration = Duration::from_secs(10);

/// Tokens kept at once. One repository needs one or two.
const MAX_TOKENS: usize = 1000;

/// The user that Docker's configuration gives to identity tokens.
const TOKEN_USER: &str = "<token>";

/// The server and the scopes of a token.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Grant {
    pub(crate) realm: String,
    pub(crate) service: Option<String>,
    /// `repository:NAME:pull`, sorted.
    pub(crate) scopes: Vec<String>,
}

/// A token server with its connection settings.
pub(crate) struct Server {
    pub(crate) trust: Trust,
    pub(crate) reach: Reach,
    /// The registry that asks for the token.
    pub(crate) registry: String,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    registry: String,
    grant: Grant,
    /// A digest of user and secret: the user's name alone must not give access to the user's token.
    login: Option<Digest>,
}

struct Token {
    value: String,
    until: Instant,
}

/// The cache of tokens.
#[derive(Default)]
pub(crate) struct Tokens {
    kept: Mutex<BTreeMap<Key, Arc<tokio::sync::Mutex<Option<Token>>>>>,
}

/// An answer of a token server. Some give both names, some one.
#[derive(Deserialize)]
struct TokenDocument {
    token: Option<String>,
    access_token: Option<String>,
    refresh_token: Option<String>,
    expires_in: Option<serde_json::Number>,
}

/// `Authorization: Basic …`.
pub(crate) fn basic(login: &Login) -> HeaderValue {
    let user = if login.username.is_empty() { TOKEN_USER } else { &login.username };
    let mut value = HeaderValue::from_str(&format!("Basic {}", STANDARD.encode(format!("{user}:{}", login.secret))))
        .expect("base64 has only characters that headers may have");
    value.set_sensitive(true);
    value
}

/// `Authorization: Bearer …` for a registry.
pub(crate) fn bearer(registry: &str, token: &str) -> Result<HeaderValue, Failure> {
    let mut value = HeaderValue::from_str(&format!("Bearer {token}"))
        .map_err(|_| Failure::unusable(registry, "the token", "has characters that no token has"))?;
    value.set_sensitive(true);
    Ok(value)
}

impl Tokens {
    /// A token for this grant, and whether it is new: a kept one, unless the registry refused it (`refused`), or a new one.
    pub(crate) async fn get(
        &self,
        transport: &Transport,
        server: &Server,
        grant: &Grant,
        login: Option<&Login>,
        refused: Option<&str>,
    ) -> Result<(String, bool), Failure> {
        let key = Key {
            registry: server.registry.clone(),
            grant: grant.clone(),
            login: login.map(|login| Digest::of(format!("{}\0{}", login.username, login.secret).as_bytes())),
        };
        let place = {
            let mut kept = self.kept.lock();
            if kept.len() >= MAX_TOKENS {
                kept.retain(|_, place| Arc::strong_count(place) > 1);
            }
            Arc::clone(kept.entry(key).or_default())
        };
        // Held while fetching: others that need the same token wait for this one.
        let wait = Wait::begin(format!("the token server of {} does not answer", server.registry));
        let mut place = place.lock().await;
        drop(wait);
        if let Some(token) = &*place
            && token.until > Instant::now()
            && refused != Some(token.value.as_str())
        {
            return Ok((token.value.clone(), false));
        }
        *place = None;
        let document = fetch(transport, server, grant, login, false).await?;
        let seconds = document.expires_in.as_ref().and_then(serde_json::Number::as_f64).unwrap_or_default() as u64;
        // Measured by this host's monotonic clock: `issued_at` comes from another clock, which may be wrong.
        let life = Duration::from_secs(seconds.max(TOKEN_SECONDS_MIN)).saturating_sub(TOKEN_MARGIN);
        let value = token_of(document, server)?;
        // A time too far away for the clock is as good as an hour.
        let until = Instant::now().checked_add(life).unwrap_or_else(|| Instant::now() + Duration::from_secs(3600));
        *place = Some(Token { value: value.clone(), until });
        Ok((value, true))
    }
}

/// Fetches a token to check a login; gives the identity token, if there is one to keep instead of the password.
pub(crate) async fn log_in(
    transport: &Transport,
    server: &Server,
    grant: &Grant,
    login: &Login,
) -> Result<(String, Option<String>), Failure> {
    let mut document = fetch(transport, server, grant, Some(login), true).await?;
    let identity = document.refresh_token.take().filter(|token| !token.is_empty());
    Ok((token_of(document, server)?, identity))
}

fn token_of(document: TokenDocument, server: &Server) -> Result<String, Failure> {
    document
        .token
        .filter(|token| !token.is_empty())
        .or(document.access_token)
        .filter(|token| !token.is_empty())
        .ok_or_else(|| Failure::unusable(&server.registry, "the token", "is missing in the answer of its token server"))
}

async fn fetch(
    transport: &Transport,
    server: &Server,
    grant: &Grant,
    login: Option<&Login>,
    offline: bool,
) -> Result<TokenDocument, Failure> {
    let realm = Url::parse(&grant.realm)
        .map_err(|_| Failure::unusable(&server.registry, "the address of the token server", "cannot be understood"))?;
    if let Some(login) = login
        && login.identity_token
        && let Some(document) = exchange_identity(transport, server, grant, login, &realm).await?
    {
        return Ok(document);
    }
    let mut url = realm;
    {
        let mut query = url.query_pairs_mut();
        if let Some(service) = &grant.service {
            query.append_pair("service", service);
        }
        for scope in &grant.scopes {
            query.append_pair("scope", scope);
        }
        if offline {
            query.append_pair("offline_token", "true").append_pair("client_id", "orch");
        }
        if let Some(login) = login.filter(|login| !login.username.is_empty()) {
            query.append_pair("account", &login.username);
        }
    }
    let mut request = Request::new(Method::GET, url);
    request.reach = server.reach;
    if let Some(login) = login {
        request.private.insert(AUTHORIZATION, basic(login));
    }
    read(transport, server, login, request).await
}

/// Asks with an identity token, which only a POST can carry. `None` when the server does not take a POST.
async fn exchange_identity(
    transport: &Transport,
    server: &Server,
    grant: &Grant,
    login: &Login,
    realm: &Url,
) -> Result<Option<TokenDocument>, Failure> {
    let mut form = Url::parse("form:").expect("the text is constant");
    form.query_pairs_mut()
        .append_pair("grant_type", "refresh_token")
        .append_pair("refresh_token", &login.secret)
        .append_pair("service", grant.service.as_deref().unwrap_or_default())
        .append_pair("scope", &grant.scopes.join(" "))
        .append_pair("client_id", "orch");
    let mut request = Request::new(Method::POST, realm.clone());
    request.reach = server.reach;
    request.private.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-www-form-urlencoded"));
    request.body = Payload::Bytes(Bytes::from(form.query().unwrap_or_default().to_owned()));
    let response = transport.send(&server.trust, request).await?;
    match response.status() {
        // Google, Artifactory, Azure and GitLab say in these ways that they only know GET.
        StatusCode::NOT_FOUND | StatusCode::UNAUTHORIZED | StatusCode::BAD_REQUEST | StatusCode::METHOD_NOT_ALLOWED => {
            Ok(None)
        }
        _ => parse(transport, server, Some(login), response).await.map(Some),
    }
}

async fn read(
    transport: &Transport,
    server: &Server,
    login: Option<&Login>,
    request: Request,
) -> Result<TokenDocument, Failure> {
    let response = transport.send(&server.trust, request).await?;
    parse(transport, server, login, response).await
}

async fn parse(
    transport: &Transport,
    server: &Server,
    login: Option<&Login>,
    response: reqwest::Response,
) -> Result<TokenDocument, Failure> {
    let (status, headers, host) = (response.status(), response.headers().clone(), shown(response.url()));
    if !status.is_success() {
        let said = body::read_error(response, &transport.limits).await;
        // People log in to the registry, not to its token server.
        let host = if status.is_client_error() { &server.registry } else { &host };
        let user = login.map(user_of);
        return Err(crate::answer::failure(host, "a token server", user.as_deref(), status, &headers, &said));
    }
    let body = body::read(response, "a token", &transport.limits).await?;
    serde_json::from_slice(&body)
        .map_err(|_| Failure::unusable(&host, "the token", "is not in the form that it should have"))
}

/// A login's user as messages name it.
pub(crate) fn user_of(login: &Login) -> String {
    if login.registry_token {
        "the registry token".to_owned()
    } else if login.username.is_empty() || login.username == TOKEN_USER {
        "the identity token".to_owned()
    } else {
        format!("the login of {}", login.username)
    }
}
