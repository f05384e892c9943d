//! The images that a bound client may name and use, and those of its images that other stacks must not take for public ones.

use orch_spec::sent_files;

use super::Keeper;
use super::granted::is_root_by_record;
use crate::admission::bound::Bound;
use crate::admission::grants::{given_among, host_rights, is_given, present_revisions, repository};
use crate::error::{Forbidden, Refusal};
use crate::state::{Grant, Initiator, Revision, State};

/// Whether a reference may lead to sent files without their name, which says whose they are.
fn is_anonymous(image: &str) -> bool {
    let has_digest = image.contains('@') && repository(image).ends_with("-files") && !sent_files::is_image(image);
    has_digest || host_rights::is_like_id(image.strip_prefix("sha256:").unwrap_or(image))
}

fn images_of(revision: &Revision) -> impl Iterator<Item = &String> {
    revision.spec.further_images().chain([&revision.spec.image])
}

fn names(grant: &Grant, name: &str) -> bool {
    matches!(grant, Grant::Image(image) if repository(image) == name)
}

impl Bound {
    /// Refuses an image with the files that another stack has sent.
    pub(super) fn check_sent_files(&self, keeper: Keeper<'_>, revision: &Revision) -> Result<(), Forbidden> {
        for image in images_of(revision) {
            if sent_files::is_foreign(image, &self.stacks) {
                return Err(self.object("image", image));
            }
            self.check_anonymous_image(keeper, image)?;
        }
        Ok(())
    }

    /// Refuses an image that does not say whose it is, unless the service has it already, or an admin has given it to the stack.
    fn check_anonymous_image(&self, keeper: Keeper<'_>, image: &str) -> Result<(), Forbidden> {
        if !is_anonymous(image)
            || keeper.has(|present| images_of(present).any(|used| used == image))
            || is_given(keeper.state, keeper.stack, &Grant::Image(image.to_owned()))
        {
            return Ok(());
        }
        Err(Forbidden::ImageId { image: image.to_owned(), client: self.client.clone() })
    }

    /// Whether a service that the client may not change runs an image of this repository, or will when it returns.
    fn is_image_of_others(&self, state: &State, name: &str) -> bool {
        for stack in state.stacks.values() {
            for (service, record) in &stack.services {
                let revision = state.revision(record.revision);
                if !images_of(revision).any(|image| repository(image) == name) {
                    continue;
                }
                if !self.stacks.contains(&stack.name) || self.check_released(state, service, revision).is_err() {
                    return true;
                }
            }
        }

        if self.claims_of_others(state).any(|grant| names(grant, name)) {
            return true;
        }

        // A service of the client's own stacks that is as good as root may be down.
        for grants in self.stacks.iter().filter_map(|stack| state.grants.get(stack)) {
            for entries in grants.services.values() {
                let given: Vec<&Grant> = given_among(entries).collect();
                if given.iter().any(|grant| names(grant, name)) && is_root_by_record(state, &given) {
                    return true;
                }
            }
        }
        false
    }
}

/// An image name that the bound clients of another stack can give to their own images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BorrowedImage {
    /// That stack.
    pub stack: String,
    /// The name is not of the form `STACK-NAME`, so its user may not think of that stack.
    pub looks_public: bool,
}

impl State {
    /// The stack whose name begins that of a repository. `shop-eu-web` is of the stack `shop-eu`, not of `shop`.
    fn stack_of_repository<'s>(&'s self, name: &str) -> Option<&'s String> {
        if name.split_once('/').is_some_and(|(registry, _)| registry.contains(['.', ':'])) {
            return None;
        }
        let fits = |stack: &&String| {
            name.strip_prefix(*stack).is_some_and(|rest| rest.is_empty() || rest.starts_with(['-', '_', '/']))
        };
        let bound = self.security.clients.values().flat_map(|client| &client.stacks);
        bound.chain(self.stacks.keys()).chain(self.releases.keys()).filter(fits).max_by_key(|stack| stack.len())
    }

    /// Checks that a client may give an image this name: it begins with one of its stacks, and nothing runs it that the client may not change.
    ///
    /// # Errors
    /// For a bound client and any other name.
    pub fn check_image_name(&self, client: &str, image: &str) -> Result<(), Refusal> {
        let Some(bound) = self.bound(Some(&Initiator::Client(client.to_owned())))? else { return Ok(()) };
        let name = repository(image);
        let is_own = self.stack_of_repository(name).is_some_and(|stack| bound.stacks.contains(stack));
        if !is_own || bound.is_image_of_others(self, name) {
            let client = bound.client;
            let stacks = bound.stacks.into_iter().collect();
            return Err(Forbidden::Image { name: image.to_owned(), client, stacks }.into());
        }
        Ok(())
    }

    /// Whether `stack` begins to use an image name that a bound client of another stack may have given. From then on that client cannot change it.
    pub fn borrowed_image(&self, initiator: Option<&Initiator>, stack: &str, image: &str) -> Option<BorrowedImage> {
        let name = repository(image);
        let owner = self.stack_of_repository(name)?;
        if owner == stack || image.contains('@') {
            return None;
        }

        // A client's image outlives its certificate.
        let mut entries = self.grants.get(owner).into_iter().flat_map(|grants| grants.services.values().flatten());
        let has_client = self.security.clients.values().any(|client| client.stacks.contains(owner))
            || entries.any(|entry| entry.is_of_bound_client && names(&entry.grant, name));
        let is_hers = self.bound(initiator).ok().flatten().is_some_and(|bound| bound.stacks.contains(owner));
        if !has_client || is_hers {
            return None;
        }

        let mut recorded = self.grants.get(stack).into_iter().flat_map(|grants| grants.all());
        let is_used = present_revisions(self, stack).flat_map(images_of).any(|used| used == image)
            || recorded.any(|grant| matches!(grant, Grant::Image(used) if used == image));
        if is_used {
            return None;
        }

        Some(BorrowedImage { stack: owner.clone(), looks_public: !name[owner.len()..].starts_with(['-', '_']) })
    }
}
