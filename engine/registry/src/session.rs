//! Requests to one endpoint for one repository, with the authorization that it asks for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orch_notice::{self as notice, Notice};
use orch_oci::Digest;
use parking_lot::Mutex;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue, WARNING, WWW_AUTHENTICATE};
use reqwest::{Method, Response, StatusCode, Url};
use tokio::sync::OnceCell;

use crate::address::{Reach, Zone};
use crate::answer::printable;
use crate::body;
use crate::challenge::{Challenge, choose};
use crate::endpoint::{Endpoint, Scheme};
use crate::failure::Failure;
use crate::login::{Login, Logins};
use crate::realm::{Asker, Verdict, judge};
use crate::redirect::same_origin;
use crate::token::{Grant, Server, Tokens, basic, bearer, user_of};
use crate::transport::{Request, Transport, shown};

/// Authorizations tried for one request: a kept token, a fresh one, one with the scope that the registry then asks for.
const MAX_AUTHORIZATIONS: usize = 3;

/// Registries that a request is redirected to, one after the other: a vanity name, a gateway, the registry behind it.
const MAX_OTHER_REGISTRIES: usize = 3;

/// The state that all sessions share.
pub(crate) struct Shared {
    pub(crate) transport: Transport,
    pub(crate) tokens: Tokens,
    /// The last challenge of each registry, by address, so that the next request has its token at once.
    challenges: Mutex<BTreeMap<String, Challenge>>,
}

impl Shared {
    pub(crate) fn new(transport: Transport) -> Self {
        Self { transport, tokens: Tokens::default(), challenges: Mutex::default() }
    }
}

/// Requests to one endpoint for one repository.
pub(crate) struct Session {
    pub(crate) shared: Arc<Shared>,
    pub(crate) endpoint: Endpoint,
    pub(crate) origin: Url,
    login: Option<Login>,
    /// For the registries that this one redirects to.
    other_logins: Logins,
    reach: Reach,
    scopes: Vec<String>,
    notes: Mutex<Notes>,
    zone: OnceCell<Zone>,
}

#[derive(Default)]
struct Notes {
    warnings: Vec<Notice>,
    /// The login was refused, so public images are requested without it.
    anonymous: bool,
    /// Why the token server did not get the login.
    obstacle: Option<String>,
    /// Resource → actions: the session's own scopes, and those that the registry asked for. A scope of another form has no actions.
    scopes: BTreeMap<String, BTreeSet<String>>,
}

/// An authorization that was sent.
struct Ticket {
    header: HeaderValue,
    /// `None` for the login itself: user and password, or a registry token.
    token: Option<SentToken>,
}

struct SentToken {
    value: String,
    grant: Grant,
    /// It was fetched for this request. If the registry refuses it, a new one will not help.
    fresh: bool,
}

impl Session {
    /// A session for these actions (`pull` or `pull,push`) on the endpoint's repository.
    pub(crate) async fn open(
        shared: &Arc<Shared>,
        endpoint: &Endpoint,
        logins: &Logins,
        actions: &str,
    ) -> Result<Self, Failure> {
        let scope = format!("repository:{}:{actions}", endpoint.repository);
        let login = logins.find(&endpoint.host, &endpoint.repository);
        Ok(Self { other_logins: logins.clone(), ..Self::with_scopes(shared, endpoint, login, vec![scope]).await? })
    }

    /// A session with any scopes, or none.
    pub(crate) async fn with_scopes(
        shared: &Arc<Shared>,
        endpoint: &Endpoint,
        login: Option<&Login>,
        scopes: Vec<String>,
    ) -> Result<Self, Failure> {
        let endpoint = shared.transport.locate(endpoint).await?;
        Ok(Self {
            origin: shared.transport.origin(&endpoint).await?,
            shared: Arc::clone(shared),
            endpoint,
            login: login.cloned(),
            other_logins: Logins::default(),
            reach: Reach::Configured,
            scopes,
            notes: Mutex::default(),
            zone: OnceCell::new(),
        })
    }

    /// A session with the registry that a request was redirected to. It has nothing of this registry's credentials.
    async fn redirected_to(&self, url: &Url) -> Self {
        let zone = self.zone().await.min(self.shared.transport.zone(url).await);
        let path = url.path().split_once("/v2/").map_or("", |(_, path)| path);
        let repository = path.rsplitn(3, '/').nth(2).unwrap_or_default();
        let endpoint = Endpoint {
            host: shown(url),
            scheme: if url.scheme() == "https" { Scheme::Https } else { Scheme::Http },
            prefix: "/v2".to_owned(),
            repository: repository.to_owned(),
            trust: self.endpoint.trust.without_identity(),
            headers: Vec::new(),
            ..self.endpoint.clone()
        };
        // That the first registry is insecure says nothing about the passwords of this one.
        let is_safe = !endpoint.insecure() || zone == Zone::Loopback;
        let scope = (!repository.is_empty()).then(|| format!("repository:{repository}:pull"));
        Self {
            shared: Arc::clone(&self.shared),
            origin: url.join("/").unwrap_or_else(|_| url.clone()),
            login: self.other_logins.find(&endpoint.host, repository).filter(|_| is_safe).cloned(),
            endpoint,
            other_logins: Logins::default(),
            reach: Reach::Redirected(self.zone().await),
            scopes: scope.into_iter().collect(),
            notes: Mutex::default(),
            zone: OnceCell::new_with(Some(zone)),
        }
    }

    /// The address of something in the repository, such as `manifests/latest`, with its query.
    pub(crate) fn url(&self, path: &str) -> Url {
        let mut url = self.origin.clone();
        let (path, query) = path.split_once('?').map_or((path, None), |(path, query)| (path, Some(query)));
        url.set_query(query);
        url.set_path(&format!("{}/{}/{path}", self.endpoint.prefix, self.endpoint.repository));
        if let Some(namespace) = &self.endpoint.namespace {
            url.query_pairs_mut().append_pair("ns", namespace);
        }
        url
    }

    /// The user, for messages.
    pub(crate) fn user(&self) -> Option<String> {
        self.login.as_ref().map(user_of)
    }

    /// Warnings.
    pub(crate) fn take_warnings(&self) -> Vec<Notice> {
        std::mem::take(&mut self.notes.lock().warnings)
    }

    fn warn(&self, warning: Notice) {
        let mut notes = self.notes.lock();
        if !notes.warnings.contains(&warning) {
            notes.warnings.push(warning);
        }
    }

    /// Sends a request and answers challenges. An answer that is no success becomes a failure about `what`.
    pub(crate) async fn get(
        &self,
        method: Method,
        path: &str,
        headers: HeaderMap,
        what: &str,
    ) -> Result<Response, Failure> {
        let mut request = Request::new(method, self.url(path));
        request.headers = headers;
        let response = self.send(request).await?;
        if response.status().is_success() { Ok(response) } else { Err(self.refusal(response, what).await) }
    }

    /// The failure that an answer means.
    pub(crate) async fn refusal(&self, response: Response, what: &str) -> Failure {
        let (status, headers) = (response.status(), response.headers().clone());
        let elsewhere = (!same_origin(&self.origin, response.url())).then(|| shown(response.url()));
        let is_missing = status == StatusCode::NOT_FOUND && response.url().path().contains("/manifests/");
        let said = body::read_error(response, &self.shared.transport.limits).await;
        if let Some(host) = elsewhere.filter(|_| !is_missing) {
            // A storage service knows neither logins nor names of images.
            return Failure::Answer { host, status: status.as_u16(), said: crate::answer::said(status, &said) };
        }
        self.with_obstacle(crate::answer::failure(
            &self.endpoint.host,
            what,
            self.user().as_deref(),
            status,
            &headers,
            &said,
        ))
    }

    /// Replaces the advice to log in, if there is a login that could not be used.
    fn with_obstacle(&self, failure: Failure) -> Failure {
        match (failure, &self.notes.lock().obstacle) {
            (Failure::Login { host, .. }, Some(obstacle)) => {
                Failure::UnusableLogin { host, obstacle: obstacle.to_string() }
            }
            (failure, _) => failure,
        }
    }

    /// Sends a request and answers challenges, also those of registries that a read is redirected to.
    pub(crate) async fn send(&self, mut request: Request) -> Result<Response, Failure> {
        let reads = matches!(request.method, Method::GET | Method::HEAD);
        let by_digest = request.url.path().rsplit('/').next().is_some_and(|name| Digest::parse(name).is_ok());
        request.allows_http = self.endpoint.insecure() || (reads && by_digest);
        let mut response = self.send_here(request.clone()).await?;
        for _ in 0..MAX_OTHER_REGISTRIES {
            let is_challenge =
                response.status() == StatusCode::UNAUTHORIZED && challenge_of(response.headers()).is_some();
            if !reads || !is_challenge || same_origin(&self.origin, response.url()) {
                break;
            }
            let other = self.redirected_to(response.url()).await;
            request.url = response.url().clone();
            // Few requests come here, and every request would carry the size of this future.
            response = Box::pin(other.send_here(request.clone())).await?;
            other.take_warnings().into_iter().for_each(|warning| self.warn(warning));
            if response.status() == StatusCode::UNAUTHORIZED && same_origin(&other.origin, response.url()) {
                return Err(other.refusal(response, "the image").await);
            }
        }
        Ok(response)
    }

    /// Sends a request and answers the challenges of this registry, as long as that can help.
    async fn send_here(&self, mut request: Request) -> Result<Response, Failure> {
        let transport = &self.shared.transport;
        if !same_origin(&self.origin, &request.url) {
            // An upload may go on at a storage service, which must not see the registry's credentials.
            request.reach = Reach::Redirected(self.zone().await);
            return transport.send(&self.endpoint.trust.without_identity(), request).await;
        }
        request.reach = self.reach;
        for (name, value) in &self.endpoint.headers {
            let invalid = || {
                Failure::Configuration(format!(
                    "the header {name:?} that is configured for {} is invalid",
                    self.endpoint.host
                ))
            };
            let name = HeaderName::try_from(name.as_str()).map_err(|_| invalid())?;
            request.private.insert(name, HeaderValue::try_from(value.as_str()).map_err(|_| invalid())?);
        }
        let mut ticket = self.cached_authorization().await?;
        let mut is_password_untested = ticket.as_ref().is_some_and(|ticket| ticket.token.is_none()) && !self.writes();
        let mut tries = 1;
        loop {
            let mut authorized = request.clone();
            if let Some(ticket) = &ticket {
                authorized.private.insert(AUTHORIZATION, ticket.header.clone());
            }
            let response = transport.send(&self.endpoint.trust, authorized).await?;
            self.note_warnings(response.headers());
            // Only the registry itself may ask for its credentials, not a host that it redirects to.
            let is_challenge =
                response.status() == StatusCode::UNAUTHORIZED && same_origin(&self.origin, response.url());
            if !is_challenge || tries == MAX_AUTHORIZATIONS {
                return Ok(response);
            }
            tries += 1;
            ticket = self.answer(&response, ticket.take()).await?;
            if ticket.is_none() {
                if !std::mem::take(&mut is_password_untested) {
                    return Ok(response);
                }
                // It was sent because another repository needs one. This one may be public.
                self.go_on_without_login();
            }
        }
    }

    /// The authorization for the registry's last challenge.
    async fn cached_authorization(&self) -> Result<Option<Ticket>, Failure> {
        if let Some(login) = self.login.as_ref().filter(|login| login.registry_token && !self.is_anonymous()) {
            return Ok(Some(Ticket { header: bearer(&self.endpoint.host, &login.secret)?, token: None }));
        }
        let known = self.shared.challenges.lock().get(self.origin.as_str()).cloned();
        match known {
            Some(Challenge::Bearer { realm, service, .. }) => self.token(realm, service, None, None).await,
            Some(Challenge::Basic) => Ok(self.password()),
            None => Ok(None),
        }
    }

    /// The authorization that answers a 401, or `None` when there is no other than the refused one.
    async fn answer(&self, response: &Response, refused: Option<Ticket>) -> Result<Option<Ticket>, Failure> {
        if self.login.as_ref().is_some_and(|login| login.registry_token)
            && refused.as_ref().is_some_and(|ticket| ticket.token.is_none())
        {
            return Ok(None);
        }
        let mut challenge = challenge_of(response.headers());
        if challenge.is_none() {
            // Some registries only say it here.
            let url = self.origin.join(&format!("{}/", self.endpoint.prefix)).unwrap_or_else(|_| self.origin.clone());
            let ping = Request { reach: self.reach, ..Request::new(Method::GET, url) };
            let ping = self.shared.transport.send(&self.endpoint.trust, ping).await?;
            challenge = challenge_of(ping.headers());
        }
        let Some(challenge) = challenge else { return Ok(None) };
        let address = self.origin.as_str().to_owned();
        self.shared.challenges.lock().insert(address, challenge.clone());
        match challenge {
            Challenge::Basic if refused.as_ref().is_some_and(|ticket| ticket.token.is_none()) => Ok(None),
            Challenge::Basic => Ok(self.password()),
            Challenge::Bearer { realm, service, scope, .. } => {
                let refused = refused.and_then(|ticket| ticket.token);
                self.token(realm, service, scope, refused).await
            }
        }
    }

    fn go_on_without_login(&self) {
        self.notes.lock().anonymous = true;
        let (host, user) = (&self.endpoint.host, self.user().unwrap_or_default());
        self.warn(notice::login_refused(&host, &user));
    }

    fn is_anonymous(&self) -> bool {
        self.notes.lock().anonymous
    }

    fn password(&self) -> Option<Ticket> {
        self.login.as_ref().filter(|_| !self.is_anonymous()).map(|login| Ticket { header: basic(login), token: None })
    }

    async fn token(
        &self,
        realm: String,
        service: Option<String>,
        scope: Option<String>,
        refused: Option<SentToken>,
    ) -> Result<Option<Ticket>, Failure> {
        let grant = Grant { realm, service, scopes: self.all_scopes(scope) };
        if refused.as_ref().is_some_and(|token| token.fresh && token.grant == grant) {
            return Ok(None);
        }
        let (server, obstacle) = self.token_server(&grant.realm).await?;
        let mut login = self.login.as_ref();
        if let (Some(obstacle), Some(_)) = (obstacle, login) {
            self.warn(notice::login_not_used(&self.endpoint.host, &obstacle));
            self.notes.lock().obstacle = Some(obstacle);
            login = None;
        }
        login = login.filter(|login| !login.registry_token && !self.is_anonymous());
        let refused = refused.as_ref().filter(|old| old.grant == grant).map(|old| old.value.as_str());
        let (transport, tokens) = (&self.shared.transport, &self.shared.tokens);
        let (value, fresh) = match tokens.get(transport, &server, &grant, login, refused).await {
            Err(failure @ Failure::Login { .. }) if login.is_some() && !self.writes() => {
                // Public images need no login, and an outdated password must not block them.
                let anonymous = tokens.get(transport, &server, &grant, None, refused).await.map_err(|_| failure)?;
                self.go_on_without_login();
                anonymous
            }
            result => result.map_err(|failure| self.with_obstacle(failure))?,
        };
        let header = bearer(&self.endpoint.host, &value)?;
        Ok(Some(Ticket { header, token: Some(SentToken { value, grant, fresh }) }))
    }

    /// The session's scopes with those of a challenge. Artifactory's challenges have none; others name less than is needed.
    fn all_scopes(&self, challenged: Option<String>) -> Vec<String> {
        let mut notes = self.notes.lock();
        for scope in
            challenged.iter().flat_map(|scope| scope.split_whitespace()).chain(self.scopes.iter().map(String::as_str))
        {
            // Amazon's public registry asks for `aws`.
            let (resource, actions) =
                scope.rsplit_once(':').filter(|(_, actions)| !actions.is_empty()).unwrap_or((scope, ""));
            notes
                .scopes
                .entry(resource.to_owned())
                .or_default()
                .extend(actions.split_terminator(',').map(str::to_owned));
        }
        // Scopes are sorted, because some registries list them in a different order each time.
        let scope = |(resource, actions): (&String, &BTreeSet<String>)| {
            let actions = actions.iter().map(String::as_str).collect::<Vec<_>>().join(",");
            if actions.is_empty() { resource.clone() } else { format!("{resource}:{actions}") }
        };
        notes.scopes.iter().map(scope).collect()
    }

    /// The token server of a challenge, and the reason if it must not get credentials.
    pub(crate) async fn token_server(&self, realm: &str) -> Result<(Server, Option<String>), Failure> {
        let host = &self.endpoint.host;
        let Ok(url) = Url::parse(realm) else {
            return Err(Failure::unusable(
                host,
                "the address of a token server",
                format!("is none: {}", printable(realm)),
            ));
        };
        let asker = Asker {
            url: &self.origin,
            zone: self.zone().await,
            insecure: self.endpoint.insecure(),
            token_servers: &self.endpoint.token_servers,
        };
        let (reach, obstacle) = match judge(&url, self.shared.transport.zone(&url).await, &asker) {
            Verdict::Credentials(reach) => (reach, None),
            Verdict::Anonymous(reach, reason) => (reach, Some(reason)),
            Verdict::Refused(reason) => return Err(Failure::unusable(host, "the address of a token server", reason)),
        };
        let at_home = url.host_str() == self.origin.host_str();
        let trust = if at_home { self.endpoint.trust.clone() } else { self.endpoint.trust.without_identity() };
        Ok((Server { trust, reach, registry: host.clone() }, obstacle))
    }

    /// The registry's zone, which limits its redirects.
    pub(crate) async fn zone(&self) -> Zone {
        *self.zone.get_or_init(|| self.shared.transport.zone(&self.origin)).await
    }

    fn writes(&self) -> bool {
        self.scopes.iter().any(|scope| scope.contains("push")) || self.scopes.is_empty()
    }

    /// Collects the registry's warnings for the user: `Warning: 299 - "text"`.
    fn note_warnings(&self, headers: &HeaderMap) {
        for value in headers.get_all(WARNING) {
            let text = String::from_utf8_lossy(value.as_bytes());
            if let Some(text) = text.strip_prefix("299 ").and_then(|rest| rest.split_once('"')) {
                let text = text.1.rsplit_once('"').map_or(text.1, |(text, _)| text);
                self.warn(notice::registry_warns(&self.endpoint.host, &printable(text)));
            }
        }
    }
}

pub(crate) fn challenge_of(headers: &HeaderMap) -> Option<Challenge> {
    choose(headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok()))
}
