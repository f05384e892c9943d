//! Searching for repositories: by Docker Hub's own interface, and by the list of repositories elsewhere.

use reqwest::Method;
use reqwest::header::HeaderMap;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::Registries;
use crate::answer::printable;
use crate::body;
use crate::endpoint::Purpose;
use crate::failure::Failure;
use crate::login::Logins;
use crate::session::Session;
use crate::transport::Request;

/// The host that Docker Hub searches at.
const HUB_SEARCH: &str = "index.docker.io";

/// Repositories a page of a registry's list, and pages that are read of it.
const REPOSITORIES_PER_PAGE: usize = 1000;
const MAX_PAGES: usize = 10;

/// Why a search failed.
#[derive(Debug, Clone, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
#[error("cannot search for {term:?}")]
pub struct SearchError {
    pub term: String,
    #[source]
    pub failure: Failure,
}

impl SearchError {
    /// Whether the same search may succeed a moment later.
    pub fn is_transient(&self) -> bool {
        self.failure.is_transient()
    }
}

/// A repository.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Found {
    /// The name to pull it by.
    pub name: String,
    /// Its description.
    pub description: String,
    /// Stars.
    pub stars: u64,
    /// One of Docker's official images.
    pub official: bool,
}

#[derive(Deserialize)]
struct Results {
    #[serde(default)]
    results: Vec<HubEntry>,
}

#[derive(Deserialize)]
struct HubEntry {
    name: String,
    #[serde(default)]
    description: Option<String>,
    #[serde(default)]
    star_count: u64,
    #[serde(default)]
    is_official: bool,
}

#[derive(Deserialize)]
struct Catalog {
    repositories: Option<Vec<String>>,
}

impl Registries {
    /// Searches Docker Hub for a word, or another registry for `host/word`; gives at most `limit` repositories.
    pub async fn search(&self, term: &str, limit: usize, logins: &Logins) -> Result<Vec<Found>, SearchError> {
        let (host, word) = match term.split_once('/') {
            Some((host, word)) if host == "localhost" || host.contains(['.', ':']) => (host, word),
            _ => ("docker.io", term),
        };
        let found = self.search_at(host, word, limit, logins).await;
        found.map_err(|failure| SearchError { term: term.to_owned(), failure })
    }

    async fn search_at(&self, host: &str, word: &str, limit: usize, logins: &Logins) -> Result<Vec<Found>, Failure> {
        let endpoints = self.endpoints(host, "", Purpose::Push).await?;
        let Some(mut endpoint) = endpoints.into_iter().next_back() else { return Ok(Vec::new()) };
        if host == "docker.io" {
            if endpoint.host == crate::configuration::DOCKER_HUB {
                endpoint.host = HUB_SEARCH.to_owned();
            }
            let session = Session::with_scopes(&self.shared, &endpoint, None, Vec::new()).await?;
            return hub(&session, "", word, limit).await;
        }
        let scopes = vec!["registry:catalog:*".to_owned()];
        let session = Session::with_scopes(&self.shared, &endpoint, logins.find(&endpoint.host, ""), scopes).await?;
        match catalog(&session, host, word, limit).await {
            // Quay lists no repositories, but searches as Docker Hub does.
            Err(failure) if !failure.is_transient() => {
                hub(&session, &format!("{host}/"), word, limit).await.map_err(|_| failure)
            }
            result => result,
        }
    }
}

async fn get<T: DeserializeOwned>(session: &Session, path: &str, query: &[(&str, &str)]) -> Result<T, Failure> {
    let what = "a search";
    let mut url = session.origin.clone();
    url.set_path(path);
    url.query_pairs_mut().extend_pairs(query);
    let mut request = Request::new(Method::GET, url);
    request.headers = HeaderMap::new();
    let response = session.send(request).await?;
    if !response.status().is_success() {
        return Err(session.refusal(response, what).await);
    }
    let body = body::read(response, "the answer to a search", &session.shared.transport.limits).await?;
    serde_json::from_slice(&body).map_err(|error| {
        Failure::unusable(&session.endpoint.host, "the answer to a search", format!("is damaged: {error}"))
    })
}

async fn hub(session: &Session, prefix: &str, word: &str, limit: usize) -> Result<Vec<Found>, Failure> {
    let results: Results = get(session, "/v1/search", &[("q", word), ("n", &limit.to_string())]).await?;
    let found = |entry: HubEntry| Found {
        name: format!("{prefix}{}", printable(&entry.name)),
        description: printable(&entry.description.unwrap_or_default()),
        stars: entry.star_count,
        official: entry.is_official,
    };
    Ok(results.results.into_iter().take(limit).map(found).collect())
}

/// Looks through the list of all repositories, as far as it is read.
async fn catalog(session: &Session, host: &str, word: &str, limit: usize) -> Result<Vec<Found>, Failure> {
    let path = format!("{}/_catalog", session.endpoint.prefix);
    let (mut found, mut last) = (Vec::new(), String::new());
    for _ in 0..MAX_PAGES {
        let count = REPOSITORIES_PER_PAGE.to_string();
        let query = [("n", count.as_str()), ("last", last.as_str())];
        let page: Catalog = get(session, &path, if last.is_empty() { &query[..1] } else { &query }).await?;
        let names = page.repositories.unwrap_or_default();
        let full = names.len() >= REPOSITORIES_PER_PAGE;
        let next = names.last().cloned().unwrap_or_default();
        found.extend(names.into_iter().filter(|name| name.contains(word)));
        if found.len() >= limit || !full || next == last {
            break;
        }
        last = next;
    }
    found.truncate(limit);
    Ok(found
        .into_iter()
        .map(|name| Found { name: format!("{host}/{}", printable(&name)), ..Found::default() })
        .collect())
}
