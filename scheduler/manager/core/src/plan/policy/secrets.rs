//! The contents of secrets in a way back.
//!
//! A password must fit the database or the provider that checks it, and the former one may have leaked. So a former version gets the
//! present contents, unless a content is what the way back is about.

use std::sync::Arc;

use orch_assignment::FileAssignment;
use orch_notice::{self as notice, Notice};
use orch_spec::model::ContentBytes;
use orch_spec::task::DesiredTask;

use super::legacy;
use crate::plan::draft::PreviousSecrets;
use crate::plan::effect::differ_only_in_files;
use crate::plan::revision::with_new_hash;
use crate::state::{Release, ReleaseResult, Revision, RolloutState, Service, ServiceRef, State};

impl PreviousSecrets {
    /// For the return of one service to a specification with its image ID.
    pub(crate) fn of_service(
        state: &State,
        ServiceRef { stack, name }: ServiceRef<'_>,
        target: (&Revision, &str),
    ) -> Self {
        let Ok(service) = state.service_record(stack, name) else { return Self::Failed };
        let has_secrets = target.0.all_files().any(|file| file.secret);
        if !has_secrets || !differ_only_in_files(state, (state.revision(service.revision), &service.image_id), target) {
            return Self::Failed;
        }
        if is_updating(service) { Self::All } else { Self::OfStackFile }
    }
}

/// Gives the former version of a service the present contents of its secrets. Returns warnings.
pub(crate) fn keep_secrets(
    state: &State,
    service: ServiceRef<'_>,
    revision: &mut Revision,
    going_back: PreviousSecrets,
) -> Vec<Notice> {
    if going_back == PreviousSecrets::All || legacy::takes_secrets_back(state) {
        return Vec::new();
    }

    let ServiceRef { stack, name: service } = service;
    let user = User { state, stack, service };
    let mut warnings = Vec::new();
    let mut needs_new_hash = false;
    for file in revision.files.iter_mut().filter(|file| stays(file, going_back)) {
        let name = file.name.clone();
        if let Some(proved) = user.before_failure(file) {
            needs_new_hash |= set_content(file, content_of(proved));
        } else if let Some(present) = user.present_content(file, true) {
            if set_content(file, present) {
                needs_new_hash = true;
                warnings.push(notice::secret_not_rolled_back(&service, &name));
            }
        } else if file.external {
            warnings.push(notice::removed_secret_returns(&service, &name));
        }
    }

    // The routes have chosen their secrets from the stack file already.
    let login = revision.spec.auto_update().ok().flatten().and_then(|update| update.login);
    for (key, file) in &mut revision.unmounted_secrets {
        if stays(file, going_back)
            && (file.external || login.as_ref() == Some(key))
            && let Some(present) = user.present_content(file, false)
        {
            set_content(file, present);
        }
    }

    if needs_new_hash {
        *revision = with_new_hash(state, std::mem::take(revision));
    }
    warnings.dedup();
    warnings
}

/// Whether a file is a secret that keeps its present content.
fn stays(file: &FileAssignment, going_back: PreviousSecrets) -> bool {
    file.secret && (file.external || going_back == PreviousSecrets::Failed)
}

/// The bytes of a secret, and their digest.
type Content<'s> = (&'s Arc<ContentBytes>, &'s String);

fn content_of(file: &FileAssignment) -> Content<'_> {
    (&file.content, &file.digest)
}

/// Returns whether the file had another content.
fn set_content(file: &mut FileAssignment, (content, digest): Content<'_>) -> bool {
    let differs = file.digest != *digest;
    file.content = Arc::clone(content);
    file.digest.clone_from(digest);
    differs
}

/// The same secret in another specification. The key of a route must not get into a container, so a mounted secret needs a mounted one.
fn find<'r>(revision: &'r Revision, wanted: &FileAssignment, is_mounted: bool) -> Option<&'r FileAssignment> {
    let unmounted = if is_mounted { None } else { Some(revision.unmounted_secrets.values()) };
    let mut files = unmounted.into_iter().flatten().chain(&revision.files);
    files.find(|file| file.secret && file.external == wanted.external && file.name == wanted.name)
}

fn is_updating(service: &Service) -> bool {
    service
        .rollout
        .as_ref()
        .is_some_and(|rollout| matches!(rollout.state, RolloutState::Updating | RolloutState::Paused))
}

/// The service that goes back.
#[derive(Clone, Copy)]
struct User<'s> {
    state: &'s State,
    stack: &'s str,
    service: &'s str,
}

impl<'s> User<'s> {
    fn deployed(self) -> Option<&'s Revision> {
        Some(self.state.revision(self.state.service_record(self.stack, self.service).ok()?.revision))
    }

    /// What the service has now. A service that comes back gets what the next `up` would give it.
    fn present_content(self, file: &FileAssignment, is_mounted: bool) -> Option<Content<'s>> {
        let Self { state, stack, .. } = self;
        if let Some(deployed) = self.deployed().and_then(|revision| find(revision, file, is_mounted)) {
            return Some(content_of(deployed));
        }
        if file.external {
            return state.secrets.get(&file.name).map(|object| (&object.content, &object.digest));
        }

        let services = state.stacks.get(stack).into_iter().flat_map(|stack| state.file_services(stack));
        let deployed = services.filter(|(_, record, _)| !record.orphan).map(|(.., revision)| revision);
        let mut others = deployed.chain(state.down_services(stack).map(|(_, revision)| revision));
        others.find_map(|revision| find(revision, file, is_mounted)).map(content_of)
    }

    /// The content from before the first failure since the last ready release, if that failed release has changed it.
    ///
    /// A password that came later has not caused the failure, and stays.
    fn before_failure(self, file: &FileAssignment) -> Option<&'s FileAssignment> {
        // The object may have got a better content since the `down`.
        if file.external && self.deployed().is_none() {
            return None;
        }

        let releases = self.state.releases.get(self.stack)?;
        if releases.present()?.is_ready() {
            return None;
        }
        let (ready, _) = releases.last_ready()?;

        let step = releases.kept.windows(2).find(|pair| pair[1].number > ready.number && self.is_failing(&pair[1]))?;
        let before = self.file_in(&step[0], file)?;
        let failed = self.file_in(&step[1], file)?;
        if before.digest == failed.digest { None } else { Some(before) }
    }

    /// The same secret, as the service has mounted it in a release.
    fn file_in(self, release: &Release, file: &FileAssignment) -> Option<&'s FileAssignment> {
        let version = release.services.get(self.service)?;
        find(self.state.revision(version.revision), file, true)
    }

    /// A release that only waits for a stopped service has not tried its secrets.
    fn is_failing(self, release: &Release) -> bool {
        match release.result {
            ReleaseResult::Failed(_) => true,
            ReleaseResult::Deploying(_) => release.unproved.iter().any(|name| self.is_on_trial(name)),
            ReleaseResult::Ready | ReleaseResult::Superseded => false,
        }
    }

    /// Whether a service of the stack is being updated, or has a replica that is to run and is not ready.
    fn is_on_trial(self, name: &str) -> bool {
        if self.state.service_record(self.stack, name).is_ok_and(is_updating) {
            return true;
        }

        let mut tasks = self.state.service_tasks(self.stack, name);
        tasks.any(|task| task.is_replica() && task.desired() == DesiredTask::Running && !task.is_ready())
    }
}
