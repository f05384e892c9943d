//! Leader-only: asks registries for the tags of services with `x-auto-update`, and pulls new images by their digests.
//!
//! The state machine decides what follows from an answer. A name moves only after a completed update, so no `up` finds a broken image.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use orch_api::clock::now_ms;
use orch_api::error::{ErrorCode, ErrorDetail, Reason};
use orch_api::registry::{ImageSource, PullImage, PullWhen, RegistryLogin};
use orch_core::{AutoUpdateCommand, AutoUpdateStep, Command, Revision, Service, State, TaggedImage};
use tokio::task::JoinSet;

use crate::stack_data::{Change, Stopped};
use crate::stack_data::{Data, refused};

/// Longest sleep while there is a schedule: the clock may be set meanwhile.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Shortest time between two reads of all services, however often the state changes.
const READ_INTERVAL: Duration = Duration::from_millis(250);
/// After a name could not be moved.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The longest pause between two attempts at an image that was refused.
const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// For a stored login that the registry refuses.
const RENEWAL_HINT: &str = "; if its password has expired, as Amazon ECR's does after twelve hours, renew the secret's file and run \
                            `orch up`, or use `orch secret update` for an external secret";

/// The digest of a tag that could not be taken. Each attempt counts as a pull at Docker Hub, so the pauses grow.
struct Failing {
    digest: String,
    since: Instant,
    next_attempt: Instant,
}

/// What the checks of a leader share.
#[derive(Default)]
struct Checks {
    /// By stack and service.
    failing: parking_lot::Mutex<HashMap<(String, String), Failing>>,
    /// Held from the snapshot of an update until its entry. The next update may belong to the same release, and then needs no snapshot.
    turn: tokio::sync::Mutex<()>,
}

impl Checks {
    fn is_paused(&self, due: &Due, digest: &str) -> bool {
        let failing = self.failing.lock();
        failing.get(&due.key()).is_some_and(|failing| failing.digest == digest && Instant::now() < failing.next_attempt)
    }

    fn note(&self, due: &Due, digest: String, has_failed: bool) {
        let mut failing = self.failing.lock();
        let now = Instant::now();
        let since =
            failing.remove(&due.key()).filter(|failed| failed.digest == digest).map_or(now, |failed| failed.since);
        if has_failed {
            failing.insert(due.key(), Failing { digest, since, next_attempt: now + MAX_PAUSE.min((now - since) / 2) });
        }
    }
}

/// An image's name with the secret of its login. Services with the same share one question.
type Tag = (String, Option<Vec<u8>>);

/// A service as it was when its work became due.
struct Due {
    stack: String,
    name: String,
    service: Service,
    revision: Arc<Revision>,
}

/// The services with a check in this span of time or a name to move, and the time of the next check.
fn due(state: &State, after: u64, now: u64) -> (BTreeMap<Tag, Vec<Due>>, Option<u64>) {
    let mut due: BTreeMap<Tag, Vec<Due>> = BTreeMap::new();
    let mut next = None;
    for (stack, (name, service)) in
        state.stacks.values().flat_map(|stack| stack.services.iter().map(move |service| (stack, service)))
    {
        let revision = state.revision(service.revision);
        let Some(Ok(Some(settings))) = revision.updates_itself.then(|| revision.spec.auto_update()) else { continue };

        // The same for all images, so that those of one release are found together.
        let jitter = BuildHasherDefault::<DefaultHasher>::new().hash_one(&state.cluster);
        next = next.into_iter().chain(settings.next(now, jitter)).min();

        let is_time = settings.next(after, jitter).is_some_and(|at| at <= now);
        if service.unnamed_image().is_some() || is_time && state.takes_auto_updates(stack, name, service) {
            let login = settings.login.and_then(|key| Some(revision.unmounted_secrets.get(&key)?.content.0.clone()));
            let work = Due {
                stack: stack.name.clone(),
                name: name.clone(),
                service: service.clone(),
                revision: revision.clone(),
            };
            due.entry((revision.spec.image.clone(), login)).or_default().push(work);
        }
    }
    (due, next)
}

/// Runs until the control plane stops.
pub async fn run(data: Data, source: impl ImageSource) {
    data.control().while_leading(|| lead(&data, &source)).await;
}

async fn lead(data: &Data, source: &impl ImageSource) {
    let mut applied = data.control().watch();
    let mut checks = JoinSet::new();
    let mut last = None;
    let shared = Arc::new(Checks::default());
    let mut running: HashMap<tokio::task::Id, Tag> = HashMap::new();

    loop {
        applied.mark_unchanged();
        let now = now_ms();
        let (due, next) = data.control().read(|state| due(state, last.unwrap_or(now), now));
        last = next.map(|_| now);

        for (tag, services) in due {
            if running.values().all(|other| *other != tag) {
                let check = check(data.clone(), source.clone(), shared.clone(), tag.clone(), services);
                running.insert(checks.spawn(check).id(), tag);
            }
        }

        let pause = Duration::from_millis(next.unwrap_or(now) - now).min(CLOCK_CHECK_INTERVAL);
        tokio::select! {
            Some(ended) = checks.join_next_with_id() => drop(running.remove(&ended.map_or_else(|error| error.id(), |(id, ())| id))),
            () = tokio::time::sleep(pause), if next.is_some() => {}
            changed = async { tokio::time::sleep(READ_INTERVAL).await; applied.changed().await } => if changed.is_err() { return },
        }
    }
}

async fn check(data: Data, source: impl ImageSource, checks: Arc<Checks>, (name, login): Tag, services: Vec<Due>) {
    let logins = login.as_deref().map_or(Ok(Vec::new()), crate::leader::stored_login::read);
    let answer = tokio::sync::OnceCell::new();

    for due in services {
        let unnamed = due.service.unnamed_image();
        let work = async {
            let logins = logins.clone().map_err(|why| ErrorDetail::new(ErrorCode::Invalid, why))?;
            let Some(TaggedImage { digest, .. }) = unnamed else {
                let digest = answer.get_or_init(|| source.resolve_tag(&name, logins.clone())).await.clone()?;
                if checks.is_paused(&due, &digest) {
                    return Ok(());
                }
                let updated = due.update(&data, &source, &checks, digest.clone(), logins).await;
                checks.note(&due, digest, updated.is_err());
                return updated;
            };

            // Another leader may have pulled it.
            source.pull(due.image(digest), logins).await?;
            source.move_tag(name.clone(), digest.clone()).await?;
            due.propose(&data, AutoUpdateStep::Named).await
        };

        let Err(ErrorDetail { mut message, reason, .. }) = work.await else { continue };
        if matches!(reason, Some(Reason::LoginRequired | Reason::LoginRefused | Reason::AnonymousRateLimit)) {
            message.push_str(
                "; automatic updates log in only with the secret in `x-auto-update.login`, which `orch up` stores",
            );
        }
        if reason == Some(Reason::LoginRefused) {
            message.push_str(RENEWAL_HINT);
        }

        if due.service.auto_update_failure().as_ref() != Some(&message) {
            tracing::warn!(stack = due.stack, service = due.name, error = message, "an automatic update has failed");
            // The next check repeats it.
            let _ = due.propose(&data, AutoUpdateStep::Failed(message)).await;
        }
        if unnamed.is_some() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

impl Due {
    fn key(&self) -> (String, String) {
        (self.stack.clone(), self.name.clone())
    }

    fn image(&self, digest: &str) -> PullImage {
        let spec = &self.revision.spec;
        PullImage {
            name: format!("{}@{digest}", spec.image),
            platform: spec.platform.clone().unwrap_or_default(),
            when: PullWhen::Missing,
        }
    }

    async fn update(
        &self,
        data: &Data,
        source: &impl ImageSource,
        checks: &Checks,
        digest: String,
        logins: Vec<RegistryLogin>,
    ) -> Result<(), ErrorDetail> {
        let updates = self.service.auto_updates.clone().unwrap_or_default();
        let found = match updates.known(&digest) {
            Some(known) if updates.latest.as_ref() == Some(known) && updates.error.is_none() => return Ok(()),
            Some(known) => known.clone(),
            None => TaggedImage { id: source.pull(self.image(&digest), logins.clone()).await?, digest },
        };

        if self.service.takes(&found) {
            // The tag may have returned to an image from before the present rules, which is not pulled again.
            source.verify(&self.revision.spec.image, &found.digest, logins).await?;

            let _turn = checks.turn.lock().await;
            let command = self.command(AutoUpdateStep::Found(found));
            let change = Change { command: &command, must_be_new: false, parent: None };
            data.snapshots_before(change, &mut Stopped::default()).await?;
            return data.control().propose(command).await.map(drop).map_err(refused);
        }
        self.propose(data, AutoUpdateStep::Found(found)).await
    }

    fn command(&self, step: AutoUpdateStep) -> Command {
        Command::AutoUpdate(AutoUpdateCommand {
            stack: self.stack.clone(),
            service: self.name.clone(),
            version: self.service.version(),
            step,
        })
    }

    async fn propose(&self, data: &Data, step: AutoUpdateStep) -> Result<(), ErrorDetail> {
        data.control().propose(self.command(step)).await.map(drop).map_err(refused)
    }
}
