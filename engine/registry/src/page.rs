//! Lists that a registry sends in pages: tags and repositories.

use reqwest::header::{HeaderMap, LINK};
use reqwest::{Method, Url};
use serde::de::DeserializeOwned;

use crate::address::Reach;
use crate::answer::printable;
use crate::body;
use crate::failure::Failure;
use crate::redirect::upload_target;
use crate::session::Session;
use crate::transport::Request;

/// Pages that are read of one list. Registries that ignore the requested size send 50 or 100 entries a page.
pub(crate) const MAX_PAGES: usize = 100;

/// One page, and the address of the next one if the registry names it.
pub(crate) async fn read<T: DeserializeOwned>(
    session: &Session,
    url: &Url,
    what: &str,
) -> Result<(T, Option<Url>), Failure> {
    let unusable = |reason: String| Failure::unusable(&session.endpoint.host, what, reason);
    let response = session.send(Request::new(Method::GET, url.clone())).await?;
    if !response.status().is_success() {
        return Err(session.refusal(response, what).await);
    }
    let mut next = None;
    if let Some(link) = next_link(response.headers()) {
        next = match response.url().join(link) {
            // A registry behind a gateway knows neither the gateway's name nor its path.
            Ok(named) if last_segment(&named) == last_segment(url) => Some(with_query_of(url, &named)),
            _ => {
                let target = upload_target(response.url(), link, Reach::Redirected(session.zone().await), false);
                Some(target.map_err(|reason| unusable(format!("goes on {}", printable(&reason))))?)
            }
        };
    }
    let body = body::read(response, what, &session.shared.transport.limits).await?;
    let page = serde_json::from_slice(&body).map_err(|error| unusable(format!("is damaged: {error}")))?;
    Ok((page, next))
}

fn last_segment(url: &Url) -> Option<&str> {
    url.path().rsplit('/').next()
}

/// `url` with the query of another address. It keeps `ns`, by which a mirror knows the registry.
fn with_query_of(url: &Url, other: &Url) -> Url {
    let namespace = |url: &Url| url.query_pairs().find(|(name, _)| name == "ns").map(|(_, value)| value.into_owned());
    let mut next = url.clone();
    next.set_query(other.query());
    if let (Some(namespace), None) = (namespace(url), namespace(other)) {
        next.query_pairs_mut().append_pair("ns", &namespace);
    }
    next
}

/// The address in `Link: <address>; rel="next"`.
fn next_link(headers: &HeaderMap) -> Option<&str> {
    let values = headers.get_all(LINK).iter().filter_map(|value| value.to_str().ok());
    let mut links = values.flat_map(|value| value.split('<')).filter_map(|link| link.split_once('>'));
    let is_next = |parameters: &str| parameters.split([';', ',', '=', '"', ' ']).any(|word| word == "next");
    links.find(|(_, parameters)| is_next(parameters)).map(|(address, _)| address)
}
