//! `pull` and `image pull`, and the pulls of other commands before they start containers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::registry::{LookupRequest, PullImage, PullRequest, PullWhen};
use orch_api::routes;
use orch_console::args::{ImagePull, StackPull};
use orch_console::connect::connect;
use orch_console::exit::Exit;
use orch_console::settings::{Progress, Settings};
use orch_console::{credentials, printer};
use orch_notice as notice;
use orch_oci::Reference;
use orch_spec::model::{PullPolicy, ServiceSpec};

use super::{Outcome, checked_name, local_image_names, transfer};
use crate::progress::transfer::Direction;
use crate::project::stack_file::{self, Loaded};

/// Pulls images with the logins of their registries, and prints the progress.
///
/// Images that are present and need no check cost nothing: no credential helper runs for them.
///
/// # Errors
/// When the agent refuses the whole request or does not answer. [`Outcome::check`] reports failures of single images.
pub async fn pull(settings: &Settings, client: &Client, images: Vec<PullImage>, quiet: bool) -> Result<Outcome> {
    send(settings, client, PullRequest { images, is_for_stack: true, ..PullRequest::default() }, quiet).await
}

/// Adds the logins to a request, and sends it.
async fn send(settings: &Settings, client: &Client, request: PullRequest, quiet: bool) -> Result<Outcome> {
    let images = without_present_images(client, request.images).await;
    if images.is_empty() {
        return Ok(Outcome::default());
    }
    let names: Vec<String> = images.iter().map(|image| image.name.clone()).collect();
    let logins = credentials::for_images(names.iter().map(String::as_str)).await;
    let request = PullRequest { images, logins, is_for_stack: request.is_for_stack };
    transfer(settings, client, Direction::Pull, routes::PULL_IMAGES.with([], &request), &names, quiet).await
}

async fn without_present_images(client: &Client, mut images: Vec<PullImage>) -> Vec<PullImage> {
    let if_missing = |image: &PullImage| image.when == PullWhen::Missing && image.platform.is_empty();
    if images.iter().any(if_missing) {
        let here: BTreeSet<String> =
            local_image_names(client).await.iter().filter_map(|name| canonical(name)).collect();
        images.retain(|image| !(if_missing(image) && canonical(&image.name).is_some_and(|name| here.contains(&name))));
    }
    images
}

/// Canonical form of a name; `None` for one with a digest, which no tag can match.
fn canonical(name: &str) -> Option<String> {
    Reference::parse(name).ok().filter(|reference| reference.digest().is_none()).map(|reference| reference.canonical())
}

/// The images that services need.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Needed {
    /// Images to pull, without duplicates.
    pub images: Vec<PullImage>,
    /// Those that can also be built: a failed pull is not an error.
    pub buildable: BTreeSet<String>,
    /// Those for mounts and `pre_start` steps. The node does not report them as missing.
    pub further: BTreeSet<String>,
    /// The services that run each of them.
    pub services: BTreeMap<String, Vec<String>>,
    /// Services whose image is not pulled.
    pub skipped: Vec<Skipped>,
}

impl Needed {
    /// [`pull`] of some of the images. Under Compose's name, the services are named as well.
    ///
    /// # Errors
    /// As [`pull`].
    pub async fn pull(
        &self,
        settings: &Settings,
        client: &Client,
        images: Vec<PullImage>,
        quiet: bool,
    ) -> Result<Outcome> {
        let images = without_present_images(client, images).await;
        let services = |image: &str| self.services.get(image).and_then(|services| services.split_first());
        for (first, others) in images.iter().filter_map(|image| services(&image.name)) {
            say(settings, first, "Pulling");
            for other in others {
                say(settings, other, &format!("Skipped - Image is already being pulled by {first}"));
            }
        }
        let outcome = pull(settings, client, images, quiet).await?;
        let done = outcome.done.iter().map(|event| (&event.image, "Pulled"));
        for (image, word) in done.chain(outcome.failed.iter().map(|failed| (&failed.image, "Error"))) {
            if let Some((first, _)) = services(image) {
                say(settings, first, word);
            }
        }
        Ok(outcome)
    }
}

/// Compose's line of progress for the image of a service.
fn say(settings: &Settings, service: &str, word: &str) {
    if settings.dialect.is_compose() && settings.progress == Progress::Plain {
        printer::message(&format!(" {service} {word}"));
    }
}

/// A service whose image is not pulled.
#[derive(Debug, PartialEq, Eq)]
pub struct Skipped {
    pub service: String,
    pub image: String,
    pub why: SkipReason,
}

/// Why the image of a service is not pulled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SkipReason {
    PolicyNever,
    PolicyBuild,
    /// The service has a `build` section, and no registry can have the name of its image.
    MustBeBuilt,
}

impl fmt::Display for SkipReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PolicyNever => "its pull policy is never",
            Self::PolicyBuild => "its pull policy is build",
            Self::MustBeBuilt => "its image must be built",
        })
    }
}

/// Determines the images that these services need.
///
/// `typed` is the policy of the command line, which overrides `pull_policy`; `otherwise` is the default.
pub fn needed<'s>(
    services: impl IntoIterator<Item = (&'s str, &'s ServiceSpec)>,
    typed: Option<PullPolicy>,
    otherwise: PullPolicy,
) -> Needed {
    let mut needed = Needed::default();
    let mut images: BTreeMap<(String, String), PullWhen> = BTreeMap::new();
    for (name, service) in services {
        if typed != Some(PullPolicy::Never) {
            for image in service.further_images() {
                images.entry((image.clone(), String::new())).or_insert(PullWhen::Missing);
                needed.further.insert(image.clone());
            }
        }
        // Services with a provider have no image.
        if service.image.is_empty() {
            continue;
        }
        let when = match typed.or(service.pull_policy).unwrap_or(otherwise) {
            PullPolicy::Never => Err(SkipReason::PolicyNever),
            PullPolicy::Build => Err(SkipReason::PolicyBuild),
            _ if service.build.is_some() && !is_published(service) => Err(SkipReason::MustBeBuilt),
            PullPolicy::Always => Ok(PullWhen::Always),
            PullPolicy::Missing => Ok(PullWhen::Missing),
            PullPolicy::Every(time) => Ok(PullWhen::OlderThan(time.to_std().as_secs())),
        };
        let when = match when {
            Ok(when) => when,
            Err(why) => {
                needed.skipped.push(Skipped { service: name.to_owned(), image: service.image.clone(), why });
                continue;
            }
        };
        if service.build.is_some() {
            needed.buildable.insert(service.image.clone());
        }
        needed.services.entry(service.image.clone()).or_default().push(name.to_owned());
        let key = (service.image.clone(), service.platform.clone().unwrap_or_default());
        let strictest = images.entry(key).or_insert(when);
        *strictest = stricter(*strictest, when);
    }
    needed.images = images.into_iter().map(|((name, platform), when)| PullImage { name, platform, when }).collect();
    needed
}

/// Whether the image of a service with a `build` section may also be in a registry. Names without a namespace are Docker Hub's official
/// images, which only Docker can push.
pub(crate) fn is_published(service: &ServiceSpec) -> bool {
    service.image.contains('/')
}

fn stricter(one: PullWhen, other: PullWhen) -> PullWhen {
    match (one, other) {
        (PullWhen::Always, _) | (_, PullWhen::Always) => PullWhen::Always,
        (PullWhen::OlderThan(one), PullWhen::OlderThan(other)) => PullWhen::OlderThan(one.min(other)),
        (PullWhen::Missing, strict) | (strict, PullWhen::Missing) => strict,
    }
}

/// `pull`.
pub async fn stack(settings: &Settings, args: StackPull) -> Result<Exit> {
    let loaded = stack_file::load_images(settings, &args.services)?;
    let services = loaded.chosen(&args.services, args.include_deps)?;
    let typed =
        args.policy.as_deref().map(|word| if word == "missing" { PullPolicy::Missing } else { PullPolicy::Always });
    let mut needed = needed(loaded.spec.selected(services.as_ref()), typed, PullPolicy::Always);
    if args.ignore_buildable {
        let buildable = &needed.buildable;
        needed.images.retain(|image| !buildable.contains(&image.name));
    }
    let client = connect(settings)?;
    if settings.dialect.is_compose() {
        // Compose's `pull` asks for `latest` whatever the policy is.
        let is_latest = |name: &str| canonical(name).is_some_and(|name| name.ends_with(":latest"));
        for image in needed.images.iter_mut().filter(|image| typed.is_none() && is_latest(&image.name)) {
            image.when = PullWhen::Always;
        }
        let missing = without_present_images(&client, needed.images.clone()).await;
        let present = needed.images.iter().filter(|image| !missing.contains(image));
        for image in present.clone().filter(|image| is_latest(&image.name)) {
            printer::say(notice::latest_not_pulled(&image.name));
        }
        for service in present.filter_map(|image| needed.services.get(&image.name)).flatten() {
            say(settings, service, "Skipped - Image is already present locally");
        }
    }
    if !settings.quiet {
        report_skipped(settings, &loaded, &needed.skipped);
    }
    let mut outcome = needed.pull(settings, &client, needed.images.clone(), false).await?;
    let unpublished = needed
        .skipped
        .iter()
        .filter(|skipped| skipped.why == SkipReason::MustBeBuilt && loaded.names_image(&skipped.service));
    let failed = outcome.failed.iter().filter(|failed| needed.buildable.contains(&failed.image));
    let failed = failed.filter_map(|failed| needed.services.get(&failed.image)).flatten();
    let to_build: Vec<&str> = unpublished.map(|skipped| &skipped.service).chain(failed).map(String::as_str).collect();
    if settings.dialect.is_compose() && !to_build.is_empty() && !args.ignore_buildable && !settings.quiet {
        let command = format!("docker compose build {}", to_build.join(" "));
        printer::message(&format!(
            "WARNING: Some service image(s) must be built from source by running:\n    {command}"
        ));
    }
    let tolerated = |image: &str| args.ignore_pull_failures || needed.buildable.contains(image);
    let (tolerated, failed): (Vec<_>, Vec<_>) = outcome.failed.into_iter().partition(|failed| tolerated(&failed.image));
    for failed in tolerated {
        let built = if needed.buildable.contains(&failed.image) { "; it must be built" } else { "" };
        printer::say(notice::pull_failed(&failed.failure.message, &built));
    }
    outcome.failed = failed;
    outcome.check(settings)?;
    Ok(Exit::Done)
}

fn report_skipped(settings: &Settings, loaded: &Loaded, skipped: &[Skipped]) {
    for Skipped { service, why, .. } in skipped {
        match (settings.dialect.is_compose(), loaded.names_image(service)) {
            (true, true) => say(settings, service, &format!("Skipped - {why}")),
            (true, false) => say(settings, service, "Skipped - No image to be pulled"),
            (false, _) => printer::message(&format!("service {service} is skipped: {why}")),
        }
    }
}

/// `image pull`.
pub async fn images(settings: &Settings, client: &Client, args: ImagePull) -> Result<Exit> {
    let mut names = Vec::new();
    for name in args.images {
        checked_name(&name, args.all_tags)?;
        if args.all_tags {
            let request = LookupRequest { logins: credentials::for_images([name.as_str()]).await, name };
            let tags = client.call(&routes::REGISTRY_TAGS, [], &request).await?;
            names.extend(tags.iter().map(|tag| format!("{}:{tag}", request.name)));
        } else {
            names.push(name);
        }
    }
    let platform = args.platform.unwrap_or_default();
    let image = |name: String| PullImage { name, platform: platform.clone(), when: PullWhen::Always };
    let request = PullRequest { images: names.into_iter().map(image).collect(), ..PullRequest::default() };
    let outcome = send(settings, client, request, false).await?;
    for event in &outcome.done {
        printer::line(&event.image);
    }
    outcome.check(settings)?;
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use orch_spec::model::StackSpec;

    use super::*;

    fn stack(text: &str) -> StackSpec {
        let mut services = serde_json::Map::new();
        for line in text.lines().map(str::trim) {
            let (name, keys) = line.split_once(' ').unwrap();
            services.insert(name.to_owned(), serde_json::from_str(keys).unwrap());
        }
        stack_file::test_stack(&serde_json::json!({"name": "s", "services": services}))
    }

    /// Compares the result as text: `name [platform] when`, `name may be built`, `service: reason`.
    fn check(typed: Option<PullPolicy>, text: &str, expected: &str) {
        let needed = needed(stack(text).selected(None), typed, PullPolicy::Missing);
        let mut lines: Vec<String> = needed
            .images
            .iter()
            .map(|i| format!("{} {} {:?}", i.name, i.platform, i.when).replace("  ", " "))
            .collect();
        lines.extend(needed.buildable.iter().map(|image| format!("{image} may be built")));
        lines.extend(needed.skipped.iter().map(|skipped| format!("{}: {}", skipped.service, skipped.why)));
        let expected: Vec<&str> = expected.lines().map(str::trim).collect();
        assert_eq!(lines, expected);
    }

    const STACK: &str = r#"a {"image": "redis:7"}
        b {"image": "redis:7", "pull_policy": "always"}
        c {"image": "redis:7", "platform": "linux/arm64"}
        d {"image": "nginx", "pull_policy": "every_12h"}
        e {"image": "here", "pull_policy": "never"}
        f {"build": "."}
        g {"image": "app", "build": "."}
        h {"image": "registry.example/app", "build": "."}
        i {"image": "me/app", "build": ".", "pull_policy": "build"}
        j {"image": "redis:7", "volumes": [{"type": "image", "source": "plugins", "target": "/plugins"}]}"#;

    #[test]
    fn each_image_is_pulled_once_by_the_strictest_policy() {
        check(
            None,
            STACK,
            "nginx OlderThan(43200)
            plugins Missing
            redis:7 Always
            redis:7 linux/arm64 Missing
            registry.example/app Missing
            registry.example/app may be built
            e: its pull policy is never
            f: its image must be built
            g: its image must be built
            i: its pull policy is build",
        );
    }

    #[test]
    fn policy_of_the_command_line_takes_precedence() {
        check(
            Some(PullPolicy::Always),
            "a {\"image\": \"redis:7\", \"pull_policy\": \"never\"}\nf {\"build\": \".\"}",
            "redis:7 Always\nf: its image must be built",
        );
        check(Some(PullPolicy::Never), "a {\"image\": \"redis:7\"}", "a: its pull policy is never");
    }
}
