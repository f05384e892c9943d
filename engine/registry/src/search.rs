//! Searching for repositories: by Docker Hub's own interface, and by the list of repositories elsewhere.

use reqwest::Url;
use serde::Deserialize;

use crate::Registries;
use crate::answer::printable;
use crate::endpoint::Purpose;
use crate::failure::Failure;
use crate::login::Logins;
use crate::page::{self, MAX_PAGES};
use crate::session::Session;

/// The host that Docker Hub searches at.
const HUB_SEARCH: &str = "index.docker.io";

/// Repositories a page of a registry's list.
const REPOSITORIES_PER_PAGE: usize = 1000;

const ANSWER: &str = "the answer to a search";

/// Why a search failed.
#[derive(Debug, Clone, thiserror::Error)]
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

fn address(session: &Session, path: &str, query: &[(&str, &str)]) -> Url {
    let mut url = session.origin.clone();
    url.set_path(path);
    url.query_pairs_mut().extend_pairs(query);
    url
}

async fn hub(session: &Session, prefix: &str, word: &str, limit: usize) -> Result<Vec<Found>, Failure> {
    let url = address(session, "/v1/search", &[("q", word), ("n", &limit.to_string())]);
    let (results, _): (Results, _) = page::read(session, &url, ANSWER).await?;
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
    let count = REPOSITORIES_PER_PAGE.to_string();
    let (mut found, mut url) = (Vec::new(), address(session, &path, &[("n", &count)]));
    for _ in 0..MAX_PAGES {
        let (page, link): (Catalog, _) = page::read(session, &url, ANSWER).await?;
        let names = page.repositories.unwrap_or_default();
        // Some registries omit the `Link` header although more results follow.
        let last = names.last().filter(|_| names.len() >= REPOSITORIES_PER_PAGE);
        let next = link.or_else(|| last.map(|last| address(session, &path, &[("n", &count), ("last", last)])));
        found.extend(names.into_iter().filter(|name| name.contains(word)));
        match next {
            Some(next) if next != url && found.len() < limit => url = next,
            _ => break,
        }
    }
    found.truncate(limit);
    Ok(found
        .into_iter()
        .map(|name| Found { name: format!("{host}/{}", printable(&name)), ..Found::default() })
        .collect())
}
