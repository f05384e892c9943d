//! Tells which built images are older than their sources. Nothing is built for it, and only changed files are read.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use orch_api::build::{BuildEvent, BuildRequest};
use orch_api::client::Client;
use orch_api::query::ImagesQuery;
use orch_api::release::ReleaseOriginView;
use orch_api::routes;
use orch_console::printer;
use orch_console::settings::{Progress, Settings};
use orch_dockerfile::ignore::Ignore;
use orch_notice as notice;
use orch_spec::model::MountSource;

use super::request::BuildOptions;
use super::{BuildWhen, Builds, StackBuilds};

impl StackBuilds<'_> {
    /// Prints a hint if the sources of some services have changed since their images were built. `run`: the service of a `run`; `None` = `up`.
    pub(crate) async fn report_stale(&self, settings: &Settings, client: &Client, run: Option<&str>) {
        let command = run.map_or("up --build".to_owned(), |service| format!("run --build {service}"));
        if settings.quiet || settings.progress == Progress::Quiet {
            return;
        }
        let services: BTreeSet<String> =
            self.built().map(|(name, _)| name.clone()).filter(|name| !self.fresh.borrow().contains(name)).collect();
        // To compare them, the files of this machine would have to be sent. Their times must do.
        if settings.remote.is_some() {
            let edited = join_all(services.iter().map(|name| self.may_be_edited(client, name, &|_| false))).await;
            let names = services.iter().zip(edited).filter(|(_, is_edited)| *is_edited != Some(false));
            let names = Vec::from_iter(names.map(|(name, _)| name.as_str())).join(", ");
            if !names.is_empty() {
                printer::say(notice::sources_changed(&names, &command));
            }
            return;
        }

        let needs_build = async |name: &String| {
            Some(self.is_stale(client, name).await? && self.has_only_mounted_edits(client, name).await != Some(true))
        };
        let verdicts = join_all(services.iter().map(needs_build)).await;
        let with_verdict = |wanted: Option<bool>| -> Vec<&str> {
            let matching = services.iter().zip(&verdicts).filter(|(_, verdict)| **verdict == wanted);
            matching.map(|(name, _)| name.as_str()).collect()
        };

        // Only the host that has built an image knows its sources.
        let unknown = with_verdict(None);
        if run.is_none() && !unknown.is_empty() && self.follows_restore(client).await {
            let names = unknown.join(", ");
            printer::say(notice::image_of_snapshot_kept(&names, &command));
        }

        let names = with_verdict(Some(true));
        match names.as_slice() {
            [] => {}
            [name] => printer::message(&format!(
                "the sources of {name} have changed since its image was built: `orch {command}` builds it again"
            )),
            names => printer::message(&format!(
                "the sources of {} have changed since their images were built: `orch {command}` builds them again",
                names.join(", ")
            )),
        }
    }

    /// Whether a restore has made the present release, or the one that this `up` has replaced.
    async fn follows_restore(&self, client: &Client) -> bool {
        let list = client.call(&routes::RELEASES, [&self.loaded.spec.name], &()).await.unwrap_or_default();
        list.releases.iter().take(2).any(|release| release.origin == ReleaseOriginView::Restore)
    }

    /// The services whose images a rollback has taken back, and whose sources may have changed since. Building them again is what their user
    /// means: the name still stands for the image that has failed.
    pub(crate) async fn taken_back(&self, settings: &Settings, client: &Client) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        if self.when != BuildWhen::Missing || self.built().next().is_none() {
            return found;
        }
        let releases = client.call(&routes::RELEASES, [&self.loaded.spec.name], &()).await.unwrap_or_default();
        if releases.taken_back_images.is_empty() {
            return found;
        }
        for (name, service) in self.built() {
            let ids = super::ids(client, std::slice::from_ref(&service.image)).await.unwrap_or_default();
            // Only a build compares the files of this host with the image of another one.
            if !ids.is_disjoint(&releases.taken_back_images)
                && (settings.remote.is_some() || self.is_stale(client, name).await != Some(false))
            {
                printer::message(&format!(
                    "the image of {name} was taken back: building it again from the present sources"
                ));
                found.insert(name.clone());
            }
        }
        found
    }

    /// Whether all edits of a service's sources reach its containers by bind mounts; `None` = unknown.
    async fn has_only_mounted_edits(&self, client: &Client, service: &str) -> Option<bool> {
        let spec = self.loaded.spec.services.get(service)?;
        let build = spec.build_spec()?;
        let mut mounted = Vec::new();
        for mount in &spec.volumes {
            if let MountSource::Bind { path, .. } = &mount.source {
                mounted.push(Path::new(path));
            }
        }
        if mounted.is_empty() {
            return Some(false);
        }
        let context = Path::new(&build.context);
        let (dockerfile, _) = super::sources::dockerfile(service, &build).ok()?;
        let mut inputs = copied_before_run(&dockerfile);
        inputs.retain(|source| !context.join(source).is_dir());
        let inputs = Ignore::from_patterns(&inputs).ok()?;
        let is_covered = |path: &Path| {
            let whole = context.join(path);
            mounted.iter().any(|source| whole.starts_with(source)) && !inputs.excludes(path.as_os_str().as_bytes())
        };
        // Without an edit, something else has changed, such as a base image.
        let has_edits = self.may_be_edited(client, service, &|_| false).await?;
        Some(has_edits && !self.may_be_edited(client, service, &is_covered).await?)
    }

    /// Whether a source of a service was written after its image got its name; `None` = unknown. Skips the files of the build context
    /// for which `is_skipped` is true.
    async fn may_be_edited(&self, client: &Client, service: &str, is_skipped: &dyn Fn(&Path) -> bool) -> Option<bool> {
        let spec = self.loaded.spec.services.get(service)?;
        let build = &spec.build_spec().filter(|build| build.additional_contexts.is_empty())?;
        let query = ImagesQuery { name: vec![spec.image.clone()] };
        let found = client.call(&routes::RESOLVE_IMAGES, [], &query).await.ok()?;
        let built = UNIX_EPOCH + Duration::from_millis(found.into_values().flatten().map(|image| image.since).max()?);
        let folder = Path::new(&build.context);
        let ignore = super::sources::ignore_file(build).map(|(_, text)| text).unwrap_or_default();
        let has_new_dockerfile = is_newer(&folder.join(&build.dockerfile), built).unwrap_or(false);

        let (dockerfile, _) = super::sources::dockerfile(service, build).ok()?;
        let copied = copied(&dockerfile).and_then(|sources| Ignore::from_patterns(&sources).ok());
        let is_unused = |path: &Path| copied.as_ref().is_some_and(|it| !it.excludes(path.as_os_str().as_bytes()));
        let is_skipped = |path: &Path| is_skipped(path) || is_unused(path);
        Some(has_new_dockerfile || has_newer_file(folder, &Ignore::parse(&ignore).ok()?, &is_skipped, built).ok()?)
    }

    /// Whether the sources of a service have changed since its image was built; `None` = unknown.
    async fn is_stale(&self, client: &Client, service: &str) -> Option<bool> {
        let spec = self.loaded.spec.services.get(service)?;
        let mut builds =
            Builds::plan(self.loaded, &BTreeSet::from([service.to_owned()]), &BuildOptions::default()).ok()?;
        // An agent that cannot compare only checks the Dockerfile.
        let request =
            BuildRequest { check: true, pull: false, compare: spec.image.clone(), ..builds.requests.remove(service)? };
        let mut events = client.call(&routes::BUILD, [], &super::sources::with_folder_paths(&request)).await.ok()?;
        let mut is_stale = None;
        while let Ok(Some(event)) = events.next().await {
            if is_stale.is_none() && matches!(event, BuildEvent::Changed | BuildEvent::Unchanged) {
                is_stale = Some(event == BuildEvent::Changed);
            }
        }
        is_stale
    }
}

/// The sources of `COPY` and `ADD`, and how many of them a `RUN` follows.
fn sources(dockerfile: &str) -> (Vec<String>, usize) {
    let lines = dockerfile.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let instructions = Vec::from_iter(lines).join("\n").replace("\\\n", " ");

    let mut sources = Vec::new();
    let mut before_run = 0;
    for line in instructions.lines() {
        let mut words =
            line.split([' ', '\t', '[', ']', '"', ',']).filter(|word| !word.is_empty() && !word.starts_with("--"));
        match words.next().map(str::to_ascii_uppercase).as_deref() {
            Some("RUN") => before_run = sources.len(),
            Some("COPY" | "ADD") => {
                // The last word is the destination.
                words.next_back();
                sources.extend(words.map(|word| word.trim_start_matches('/').to_owned()));
            }
            _ => {}
        }
    }
    (sources, before_run)
}

/// The sources that a `RUN` follows. It may install from them what no mount has, as from `requirements.txt`.
fn copied_before_run(dockerfile: &str) -> Vec<String> {
    let (mut sources, before_run) = sources(dockerfile);
    sources.truncate(before_run);
    sources
}

/// The paths of its context that a build reads; `None` = it may read any. Without a `COPY`, the base image may have one in `ONBUILD`.
fn copied(dockerfile: &str) -> Option<Vec<String>> {
    let (sources, _) = sources(dockerfile);
    let is_plain_path = |source: &String| {
        let has_name = Path::new(source).components().any(|part| matches!(part, Component::Normal(_)));
        has_name && source.chars().all(|letter| letter.is_alphanumeric() || "/._-*@".contains(letter))
    };

    let text = dockerfile.to_ascii_uppercase();
    let has_quoted_paths = |line: &str| (line.contains("COPY ") || line.contains("ADD ")) && line.contains('"');
    let is_plain_file =
        !["--MOUNT", "ONBUILD", "ESCAPE"].iter().any(|word| text.contains(word)) && !text.lines().any(has_quoted_paths);

    if is_plain_file && !sources.is_empty() && sources.iter().all(is_plain_path) { Some(sources) } else { None }
}

fn is_newer(path: &Path, time: SystemTime) -> io::Result<bool> {
    Ok(path.symlink_metadata()?.modified()? > time)
}

/// Whether a build context has a file or folder that was written after this time. `git status` writes to `.git`, so that is left out.
fn has_newer_file(
    context: &Path,
    ignore: &Ignore,
    is_skipped: &dyn Fn(&Path) -> bool,
    time: SystemTime,
) -> io::Result<bool> {
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        let whole = context.join(&folder);
        // A file may have been removed or renamed.
        if !ignore.excludes(folder.as_os_str().as_bytes()) && !is_skipped(&folder) && is_newer(&whole, time)? {
            return Ok(true);
        }
        for entry in whole.read_dir()? {
            let entry = entry?;
            let path = folder.join(entry.file_name());
            let name = path.as_os_str().as_bytes();
            if !entry.file_type()?.is_dir() {
                if !ignore.excludes(name) && !is_skipped(&path) && is_newer(&entry.path(), time)? {
                    return Ok(true);
                }
            } else if entry.file_name() != ".git" && (!ignore.excludes(name) || ignore.may_include_below(name)) {
                folders.push(path);
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::copied;

    #[test]
    fn build_reads_only_the_paths_that_it_names() {
        let named = copied("FROM a\nCOPY --chown=1:1 package*.json /src/ /app/\nRUN make\nadd \\ \n# why\n lib /lib");
        assert_eq!(named.unwrap(), ["package*.json", "src/", "lib"]);

        for step in
            ["COPY . /", "COPY ./ /", "COPY / /", "COPY $DIR /", "COPY [\"a b\", \"/\"]", "RUN --mount=target=/s make"]
        {
            assert_eq!(copied(&format!("FROM a\nCOPY x /\n{step}")), None, "{step}");
        }
        assert_eq!(copied("FROM onbuild"), None);
    }
}
