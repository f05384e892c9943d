//! `orch login`: whether a registry accepts a login.

use std::fmt;

use reqwest::header::{AUTHORIZATION, HeaderValue};
use reqwest::{Method, StatusCode};

use crate::Registries;
use crate::challenge::Challenge;
use crate::endpoint::Purpose;
use crate::failure::Failure;
use crate::login::{Login, canonical_host};
use crate::session::{Session, challenge_of};
use crate::token::{Grant, basic, bearer, log_in, user_of};
use crate::transport::Request;

/// Why a login was not accepted.
#[derive(Debug, Clone, thiserror::Error)]
#[error("cannot log in to {server}")]
pub struct LoginError {
    /// As in the login.
    pub server: String,
    #[source]
    pub failure: Failure,
}

impl LoginError {
    /// Whether the same login may succeed a moment later.
    pub fn is_transient(&self) -> bool {
        self.failure.is_transient()
    }
}

/// A login that was accepted.
#[derive(Clone, Default)]
pub struct SignedIn {
    /// A token to keep instead of the password, where the registry gives one.
    pub identity_token: Option<String>,
}

impl fmt::Debug for SignedIn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SignedIn").finish_non_exhaustive()
    }
}

impl Registries {
    /// Checks a login. Nothing of it is kept.
    pub async fn login(&self, login: &Login) -> Result<SignedIn, LoginError> {
        self.sign_in(login).await.map_err(|failure| LoginError { server: login.server.clone(), failure })
    }

    async fn sign_in(&self, login: &Login) -> Result<SignedIn, Failure> {
        let server = login.server.split_once("://").map_or(login.server.as_str(), |(_, rest)| rest);
        let (host, path) = server.split_once('/').unwrap_or((server, ""));
        let endpoints = self.endpoints(&canonical_host(host), path.trim_end_matches('/'), Purpose::Push).await?;
        let Some(endpoint) = endpoints.last() else {
            return Err(Failure::Configuration(format!("no server is configured for {host}")));
        };
        let session = Session::with_scopes(&self.shared, endpoint, Some(login), Vec::new()).await?;
        let transport = &self.shared.transport;
        let url = session.origin.join(&format!("{}/", endpoint.prefix)).unwrap_or_else(|_| session.origin.clone());
        let ping = async |authorization: Option<HeaderValue>| {
            let mut request = Request::new(Method::GET, url.clone());
            request.private.extend(authorization.map(|value| (AUTHORIZATION, value)));
            transport.send(&session.endpoint.trust, request).await
        };
        let first = ping(None).await?;
        let (authorization, identity_token) = match challenge_of(first.headers()) {
            _ if login.registry_token => (bearer(&endpoint.host, &login.secret)?, None),
            Some(Challenge::Bearer { realm, service, scope, .. }) => {
                let (server, obstacle) = session.token_server(&realm).await?;
                if let Some(obstacle) = obstacle {
                    return Err(Failure::unusable(
                        &endpoint.host,
                        "the token server",
                        format!("gets no password: {obstacle}"),
                    ));
                }
                let scopes = scope.iter().flat_map(|scope| scope.split_whitespace()).map(str::to_owned).collect();
                let grant = Grant { realm, service, scopes };
                let (token, identity) = log_in(transport, &server, &grant, login).await?;
                (bearer(&endpoint.host, &token)?, identity)
            }
            _ => (basic(login), None),
        };
        let response = ping(Some(authorization)).await?;
        match response.status() {
            status if status.is_success() => Ok(SignedIn { identity_token }),
            StatusCode::NOT_FOUND => {
                Err(Failure::unusable(&endpoint.host, "the answer", "is not that of a registry; check the name"))
            }
            _ => Err(session.refusal(response, &user_of(login)).await),
        }
    }
}
