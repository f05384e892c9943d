//! One build: fetches its inputs from the client, runs it in the agent's builder, and reports the progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::body::Body;
use axum::http::HeaderMap;
use futures_util::StreamExt;
use orch_api::build::{ArchiveAnswer, BuildContext, BuildEvent, BuildProblem, BuildRequest, BuildStep, SecretBytes};
use orch_api::error::ErrorDetail;
use orch_api::routes;
use orch_dockerfile::cache_location::CacheLocation;
use orch_dockerfile::evaluate::NamedContext;
use orch_notice as notice;
use serde_json::json;

use super::cache::add_caches;
use super::export::add_exporters;
use super::grpc::{Code, Detail, Messages, Status};
use super::job::Job;
use super::login::logins;
use super::message::{Definition, Id, Piece, SolveRequest, Texts};
use super::needs::{Files, Needs, needs};
use super::progress::{Progress, Steps, warn};
use super::request::{Origin, Wanted, wanted};
use super::session::{Session, add_metadata};
use super::ssh::Sockets;
use super::{check, context};
use crate::Docker;
use crate::refusal::Refusal;

const IGNORE_FILE: &str = ".dockerignore";
const SECRET: &str = "/moby.buildkit.secrets.v1.Secrets/GetSecret";
const UPLOAD: &str = "/moby.upload.v1.Upload/Pull";
/// Longer Dockerfiles are not sent with an error: clients limit its size.
const MAX_SOURCE_BYTES: usize = 64 << 10;
/// A client gives secrets only by their names, which must be known before the build begins.
const UNKNOWN_MOUNTS: &str = "secrets and SSH agents do not reach the steps of this Dockerfile, which is read only by the builder: \
    use a folder as the context, or `orch image build`";

/// The result of a build.
#[derive(Debug, Default)]
pub(super) struct Built {
    /// The id of the image; empty for a check.
    pub(super) image: String,
    /// What a check has found.
    pub(super) answer: Texts,
}

/// Builds an image, or checks its Dockerfile.
pub(super) async fn build(
    docker: &Docker,
    job: &Arc<Job>,
    solve: &SolveRequest,
    frontend: &str,
    attributes: &Texts,
    inputs: &BTreeMap<String, Definition>,
) -> Result<Built, Status> {
    let source = attributes.get("source").map(String::as_str).unwrap_or_default();
    let is_dockerfile =
        frontend == "dockerfile.v0" || (frontend == "gateway.v0" && source.contains("docker/dockerfile"));
    if !is_dockerfile {
        let name = if source.is_empty() { frontend } else { source };
        return Err(Status::unsupported(
            &format!("the frontend {name}"),
            "write a Dockerfile, or use `orch image build`",
        ));
    }
    let mut wanted = wanted(attributes, inputs)?;
    let has_policy_session = !solve.policy_session.is_empty();
    // With other contexts than folders, clients name this session even if there is no policy.
    let is_folder = matches!(wanted.context, Origin::Folder(_));
    if solve.policy.is_some() || solve.has_proxy_network || (has_policy_session && is_folder) {
        return Err(Status::unsupported("policies for the sources of a build", "build without the policy"));
    }
    if has_policy_session {
        wanted.warnings.push(notice::source_policy_ignored().into());
    }
    add_exporters(&mut wanted, solve)?;
    if let Some(caches) = &solve.caches {
        add_caches(&mut wanted, caches)?;
    }
    wanted.request.entitlements.clone_from(&solve.entitlements);
    run(docker, job, &solve.session, &wanted).await
}

/// Runs a build whose files are with the client that has this session; empty for none.
pub(super) async fn run(docker: &Docker, job: &Arc<Job>, session: &str, wanted: &Wanted) -> Result<Built, Status> {
    let session = if session.is_empty() { None } else { Some(docker.buildkit.sessions.find(session).await?) };
    let client = Client { docker, job, session, wanted };
    for warning in &wanted.warnings {
        warn(job, warning).await;
    }
    let mut request = wanted.request.clone();
    if let Some(folder) = &wanted.dockerfile {
        (request.dockerfile, request.ignore) = client.dockerfile(folder).await?;
        request.ignore_name = format!("{}{IGNORE_FILE}", request.dockerfile_name);
    }
    let named = |origin: &Origin| match origin {
        Origin::Image(image) => NamedContext::Image(image.clone()),
        _ => NamedContext::Files,
    };
    let named: BTreeMap<_, _> = wanted.contexts.iter().map(|(name, origin)| (name.clone(), named(origin))).collect();
    let mut needs = needs(&request, named);
    for origin in wanted.contexts.values().chain([&wanted.context]) {
        if let Origin::Url(address) = origin {
            needs.add_address(address);
        }
    }
    let Needs { mut images, secrets, ssh, mut files, has_steps } = needs;
    if request.check {
        files = Files::Some(BTreeSet::new());
    } else if request.pull || client.may_use_more(&images).await {
        files = Files::All;
    }
    client.contexts(&mut request, files).await?;
    let mut sockets = Sockets::default();
    if let Some(session) = &client.session {
        for cache in request.cache_from.iter().chain(&request.cache_to) {
            if let Ok(CacheLocation::Registry(image)) = CacheLocation::parse(cache) {
                images.insert(image);
            }
        }
        request.logins.extend(logins(session, images.iter().map(String::as_str)).await);
        for id in secrets {
            if let Some(secret) = client.secret(&id).await? {
                request.secrets.insert(id, secret);
            }
        }
        sockets = Sockets::open(docker, session, ssh).await?;
    }
    request.ssh.clone_from(&sockets.paths);
    follow(docker, job, &request, client.session.is_some() && !has_steps).await
}

/// Runs a complete request in the agent. `may_lack_mounts`: the client could not be asked for what the steps mount.
async fn follow(
    docker: &Docker,
    job: &Arc<Job>,
    request: &BuildRequest,
    may_lack_mounts: bool,
) -> Result<Built, Status> {
    let (name, text) = (&request.dockerfile_name, &request.dockerfile);
    let mut steps = Steps::new(job.clone(), name, text);
    let mut warnings = Vec::new();
    let mut events = docker.orch.call(&routes::BUILD, [], request).await?;
    while let Some(event) = events.next().await? {
        match &event {
            BuildEvent::Done { .. } if request.check => {
                warnings.retain(|warning: &BuildProblem| warning.lines.0 > 0);
                return Ok(Built { image: String::new(), answer: check::answer(&warnings, name, text) });
            }
            BuildEvent::Done { id, .. } => {
                docker.events.record("image", "create", id, BTreeMap::from([("name".to_owned(), id.clone())]));
                request.tags.iter().for_each(|tag| docker.tag_event(id, tag));
                return Ok(Built { image: id.clone(), answer: Texts::new() });
            }
            BuildEvent::Failed { error, problems, .. } => {
                let failed = steps.failed.and_then(|index| steps.text(index));
                let status = failure(error.clone(), problems, failed, (name, text));
                steps.fail(&status.message).await;
                return Err(status);
            }
            // Each platform repeats them.
            BuildEvent::Warning(warning) if warnings.contains(warning) => continue,
            BuildEvent::Warning(warning) => {
                warnings.push(warning.clone());
                // The client prints these from the answer.
                if request.check && warning.lines.0 > 0 {
                    continue;
                }
            }
            BuildEvent::Plan { steps } if may_lack_mounts && steps.iter().any(mounts_of_client) => {
                warn(job, UNKNOWN_MOUNTS).await;
            }
            _ => {}
        }
        steps.report(&event).await;
    }
    Err(Status::new(Code::Unavailable, "orch's agent has ended the build"))
}

/// Whether a step mounts a secret or an SSH agent.
fn mounts_of_client(step: &BuildStep) -> bool {
    let mut flags = step.text.split_whitespace().skip(1).take_while(|word| word.starts_with("--"));
    flags.any(|flag| flag.contains("type=secret") || flag.contains("type=ssh"))
}

/// The error of a build in BuildKit's words, which tools search, with the place in the Dockerfile.
fn failure(error: ErrorDetail, problems: &[BuildProblem], step: Option<&str>, (name, text): (&str, &str)) -> Status {
    let hint = error.hint.clone();
    let message = match (error.exit_code, step.and_then(|step| step.strip_prefix("RUN "))) {
        (Some(code), Some(command)) => {
            let hint = if hint.is_empty() { String::new() } else { format!(" ({hint})") };
            format!("process \"{command}\" did not complete successfully: exit code: {code}{hint}")
        }
        _ => Refusal::from(error).message,
    };
    let mut status = Status::new(Code::Unknown, message);
    let ranges: Vec<_> = problems.iter().filter(|problem| problem.lines.0 > 0).map(check::range).collect();
    if !ranges.is_empty() && text.len() <= MAX_SOURCE_BYTES {
        let info = check::source(name, text);
        status.details.push(Detail {
            kind: "github.com/moby/buildkit/errdefs.Source+json".into(),
            value: json!({ "info": info, "ranges": ranges }).to_string().into_bytes(),
        });
    }
    status
}

/// The client of a build.
struct Client<'b> {
    docker: &'b Docker,
    job: &'b Arc<Job>,
    /// `None` for one that has sent everything with its request.
    session: Option<Arc<Session>>,
    wanted: &'b Wanted,
}

impl Client<'_> {
    /// The session of the build.
    fn session(&self) -> Result<&Arc<Session>, Status> {
        self.session.as_ref().ok_or_else(|| Status::new(Code::InvalidArgument, "the client has named no session"))
    }

    /// The session that has a folder.
    async fn session_of(&self, folder: &str) -> Result<Arc<Session>, Status> {
        match self.wanted.sessions.get(folder) {
            Some(id) => self.docker.buildkit.sessions.find(id).await,
            None => self.session().cloned(),
        }
    }

    /// The texts of the Dockerfile and of the ignore file beside it.
    async fn dockerfile(&self, folder: &str) -> Result<(String, String), Status> {
        let session = self.session_of(folder).await?;
        let path = self.wanted.request.dockerfile_name.trim_start_matches("./");
        // Docker also accepts a name in small letters.
        let small = path.strip_suffix("Dockerfile").map(|folder| format!("{folder}dockerfile"));
        let ignore = format!("{path}{IGNORE_FILE}");
        let paths: Vec<String> = [path.to_owned(), ignore.clone()].into_iter().chain(small.clone()).collect();
        let progress = Progress::begin(self.job, &format!("[internal] load build definition from {path}")).await;
        let mut progress = progress.transferring("dockerfile");
        let texts = context::read_texts(&session, folder, &paths, &mut progress).await.and_then(|mut texts| {
            let dockerfile = texts.remove(path).or_else(|| texts.remove(&small?));
            let missing = || format!("failed to read dockerfile: open {path}: no such file or directory");
            let dockerfile = dockerfile.ok_or_else(|| Status::new(Code::Unknown, missing()))?;
            Ok((dockerfile, texts.remove(&ignore).unwrap_or_default()))
        });
        progress.end(texts).await
    }

    async fn ignore_file(&self, folder: &str, step: &str) -> Result<String, Status> {
        let session = self.session_of(folder).await?;
        let mut progress = Progress::begin(self.job, step).await.transferring("context");
        let texts = context::read_texts(&session, folder, &[IGNORE_FILE.to_owned()], &mut progress).await;
        Ok(progress.end(texts).await?.remove(IGNORE_FILE).unwrap_or_default())
    }

    /// Whether a base image may use files that the Dockerfile does not name: one with `ONBUILD`, or an unknown one.
    async fn may_use_more(&self, images: &BTreeSet<String>) -> bool {
        for image in images {
            let details = self.docker.image(image).await;
            let triggers = details.as_ref().map(|details| &details["Config"]["OnBuild"]);
            if !triggers.is_ok_and(|triggers| triggers.as_array().is_none_or(Vec::is_empty)) {
                return true;
            }
        }
        false
    }

    /// Sends the build context and the named ones. A check reads no files.
    async fn contexts(&self, request: &mut BuildRequest, files: Files) -> Result<(), Status> {
        (request.context, request.ignore) = self.main_context(request, files).await?;
        for (name, origin) in &self.wanted.contexts {
            if request.check && !matches!(origin, Origin::Image(_)) {
                request.contexts.insert(name.clone(), BuildContext::None);
                continue;
            }
            let ignore = match origin {
                Origin::Folder(folder) => {
                    self.ignore_file(folder, &format!("[context {name}] load {IGNORE_FILE}")).await?
                }
                _ => String::new(),
            };
            let step = format!("[context {name}] load from client");
            request.contexts.insert(name.clone(), self.context(origin, Vec::new(), &ignore, &step).await?);
        }
        Ok(())
    }

    /// Sends the build context, with its ignore file.
    async fn main_context(&self, request: &mut BuildRequest, files: Files) -> Result<(BuildContext, String), Status> {
        let mut ignore = std::mem::take(&mut request.ignore);
        let origin = &self.wanted.context;
        let paths = match (origin, files) {
            (Origin::Folder(_), Files::Some(paths)) if paths.is_empty() => return Ok((BuildContext::None, ignore)),
            (_, Files::Some(paths)) => paths.into_iter().collect(),
            (_, Files::All) => Vec::new(),
        };
        if let Origin::Folder(folder) = origin
            && ignore.is_empty()
        {
            ignore = self.ignore_file(folder, "[internal] load .dockerignore").await?;
            IGNORE_FILE.clone_into(&mut request.ignore_name);
        }
        let context = self.context(origin, paths, &ignore, "[internal] load build context").await?;
        Ok((context, ignore))
    }

    async fn context(
        &self,
        origin: &Origin,
        paths: Vec<String>,
        ignore: &str,
        step: &str,
    ) -> Result<BuildContext, Status> {
        match origin {
            Origin::Url(url) => Ok(BuildContext::Url(url.clone())),
            Origin::Archive(id) => Ok(BuildContext::Archive(id.clone())),
            Origin::Image(image) => Ok(BuildContext::Image(image.clone())),
            Origin::Folder(folder) => {
                let session = self.session_of(folder).await?;
                let mut progress = Progress::begin(self.job, step).await.transferring("context");
                let sent = context::send(self.docker, &session, folder, paths, ignore, &mut progress).await;
                progress.end(sent).await
            }
            Origin::Upload(path) => {
                let progress = Progress::begin(self.job, step).await;
                let sent = self.archive(path).await;
                progress.end(sent).await
            }
        }
    }

    /// Passes an archive on to the agent.
    async fn archive(&self, path: &str) -> Result<BuildContext, Status> {
        let mut metadata = HeaderMap::new();
        add_metadata(&mut metadata, "urlpath", &[path.to_owned()]);
        add_metadata(&mut metadata, "urlhost", &["buildkit-session".to_owned()]);
        let pieces = self.session()?.call(UPLOAD, metadata, Body::empty()).await?;
        let bytes = futures_util::stream::unfold(pieces, |mut pieces: Messages<_>| async move {
            let piece = pieces.next::<Piece>().await.map_err(|status| std::io::Error::other(status.message));
            Some((piece.transpose()?.map(|piece| piece.data), pieces))
        });
        let sent: ArchiveAnswer =
            self.docker.upload(routes::SEND_BUILD_ARCHIVE.with([], &()), Body::from_stream(bytes.boxed())).await?;
        Ok(BuildContext::Archive(sent.id))
    }

    async fn secret(&self, id: &str) -> Result<Option<SecretBytes>, Status> {
        match self.session()?.ask::<Piece>(SECRET, &Id { id: id.to_owned() }).await {
            Ok(secret) => Ok(Some(SecretBytes(secret.data.to_vec()))),
            // The builder reports a missing secret if the step requires it.
            Err(error) if [Code::NotFound as i32, Code::Unimplemented as i32].contains(&error.code) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::Value;

    use super::*;

    #[test]
    fn failed_command_is_reported_with_its_exit_code_and_lines() {
        let mut error = ErrorDetail::new(
            orch_api::error::ErrorCode::Failed,
            "Dockerfile:2: the command `false` exited with code 7",
        );
        error.exit_code = Some(7);
        let problem = BuildProblem { lines: (2, 3), ..BuildProblem::default() };
        let status = failure(error, &[problem], Some("RUN false"), ("Dockerfile", "FROM a\nRUN \\\n false"));
        assert_eq!(status.message, "process \"false\" did not complete successfully: exit code: 7");
        let source: Value = serde_json::from_slice(&status.details[0].value).unwrap();
        assert_eq!(source["ranges"], json!([{ "start": { "line": 2 }, "end": { "line": 3 } }]));
    }
}
