//! The tags of a repository, and suggestions for a mistyped one.

use orch_oci::Reference;
use serde::Deserialize;

use crate::Registries;
use crate::answer::MISSING_REPOSITORY;
use crate::endpoint::{Endpoint, Purpose};
use crate::failure::{Failure, PullError};
use crate::login::Logins;
use crate::page::{self, MAX_PAGES};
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
            match self.list(registry, logins, MAX_PAGES).await? {
                (tags, false) if tags.len() <= MAX_TAGS => Ok(tags),
                (tags, _) => {
                    let count = tags.len().min(MAX_TAGS);
                    Err(Failure::Local(format!("it has more than {count} tags: name those that you need")))
                }
            }
        };
        listed.await.map_err(|failure| PullError { image: reference.to_string(), failure })
    }

    /// The tags of the first pages, and whether another page follows.
    async fn list(&self, endpoint: &Endpoint, logins: &Logins, pages: usize) -> Result<(Vec<String>, bool), Failure> {
        let session = Session::open(&self.shared, endpoint, logins, "pull").await?;
        let (mut tags, mut url) = (Vec::new(), session.url(&format!("tags/list?n={TAGS_PER_PAGE}")));
        for _ in 0..pages {
            let (page, next): (TagList, _) = page::read(&session, &url, "the list of tags").await?;
            tags.extend(page.tags.unwrap_or_default());
            match next.filter(|next| *next != url) {
                None => return Ok((tags, false)),
                Some(_) if tags.len() > MAX_TAGS => break,
                Some(next) => url = next,
            }
        }
        Ok((tags, true))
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
            match self.list(registry, logins, 1).await {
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
