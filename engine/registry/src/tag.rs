//! The tags of a repository, and suggestions for a mistyped one.

use orch_oci::Reference;
use reqwest::Method;
use reqwest::header::{HeaderMap, LINK};
use serde::Deserialize;

use crate::Registries;
use crate::answer::MISSING_REPOSITORY;
use crate::body;
use crate::endpoint::{Endpoint, Purpose};
use crate::failure::{Failure, PullError};
use crate::login::Logins;
use crate::session::Session;

/// Tags per request: Docker Hub's maximum.
const TAGS_PER_PAGE: usize = 1000;

/// Tags of a repository that is pulled as a whole. More would fill most disks.
const MAX_TAGS: usize = 1000;

/// Tags that are named beside a wrong one.
const MAX_SUGGESTED_TAGS: usize = 5;

#[derive(Deserialize)]
struct TagList {
    tags: Option<Vec<String>>,
}

impl Registries {
    /// All tags of a repository; an error if there are more than a thousand.
    pub async fn tags(&self, reference: &Reference, logins: &Logins) -> Result<Vec<String>, PullError> {
        let listed = async {
            let endpoints = self.endpoints(reference.registry(), reference.path(), Purpose::Push).await?;
            let Some(registry) = endpoints.last() else { return Ok(Vec::new()) };
            let (mut tags, mut has_more) = (Vec::new(), true);
            while has_more {
                let page;
                (page, has_more) = self.list(registry, logins, tags.last()).await?;
                has_more &= !page.is_empty();
                tags.extend(page);
                if tags.len() > MAX_TAGS {
                    return Err(Failure::Local(format!("it has more than {MAX_TAGS} tags: name those that you need")));
                }
            }
            Ok(tags)
        };
        listed.await.map_err(|failure| PullError { image: reference.to_string(), failure })
    }

    /// A page of tags, and whether another one follows.
    async fn list(
        &self,
        endpoint: &Endpoint,
        logins: &Logins,
        after: Option<&String>,
    ) -> Result<(Vec<String>, bool), Failure> {
        let session = Session::open(&self.shared, endpoint, logins, "pull").await?;
        let what = "the list of tags";
        let after = after.map(|tag| format!("&last={tag}")).unwrap_or_default();
        let response =
            session.get(Method::GET, &format!("tags/list?n={TAGS_PER_PAGE}{after}"), HeaderMap::new(), what).await?;
        let has_more = response.headers().contains_key(LINK);
        let body = body::read(response, what, &self.shared.transport.limits).await?;
        let list: TagList = serde_json::from_slice(&body)
            .map_err(|error| Failure::unusable(&endpoint.host, what, format!("is damaged: {error}")))?;
        Ok((list.tags.unwrap_or_default(), has_more))
    }

    /// A missing tag's failure with the tags that there are.
    pub(crate) async fn explained(
        &self,
        mut failure: Failure,
        registry: Option<&Endpoint>,
        reference: &Reference,
        logins: &Logins,
    ) -> Failure {
        let own = match &mut failure {
            Failure::AfterMirrors { failure, .. } => failure,
            failure => failure,
        };
        if let (Failure::Missing { what, advice, .. }, Some(registry), None) = (own, registry, reference.digest()) {
            match self.list(registry, logins, None).await {
                Ok((tags, _)) if !tags.is_empty() => {
                    let near = nearest(reference.tag().unwrap_or("latest"), tags);
                    *advice = Some(format!("there are {}", near.join(", ")));
                }
                Err(Failure::Missing { what: missing, .. }) if missing == MISSING_REPOSITORY => *what = missing,
                _ => {}
            }
        }
        failure
    }
}

/// The tags that are most like the wanted one.
fn nearest(wanted: &str, tags: Vec<String>) -> Vec<String> {
    let mut tags: Vec<(usize, String)> = tags
        .into_iter()
        .map(|tag| (strsim::damerau_levenshtein(wanted, &tag), crate::answer::printable(&tag)))
        .collect();
    tags.sort();
    tags.truncate(MAX_SUGGESTED_TAGS);
    tags.into_iter().map(|(_, tag)| tag).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_tags_come_first() {
        let tags = ["latest", "1.25", "1.27", "edge", "1.2", "stable-alpine", "bookworm"].map(str::to_owned).to_vec();
        assert_eq!(nearest("1.26", tags)[..3], ["1.2", "1.25", "1.27"]);
    }
}
