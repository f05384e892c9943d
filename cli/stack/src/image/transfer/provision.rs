//! Provides the images that a command needs on the connected host: they are built or pulled there by their policy, or sent from this host.

use std::collections::BTreeSet;

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::{OperationAction, PlanView};
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::registry::{PullImage, PullWhen};
use orch_console::settings::Settings;
use orch_spec::model::{PullPolicy, ServiceSpec};

use super::outdated;
use super::pull::{Needed, SkipReason, needed};
use crate::image::build::{BuildWhen, StackBuilds};
use crate::image::upload;

/// The images that a command needs.
#[derive(Default)]
pub struct Images<'a> {
    needed: Needed,
    quiet: bool,
    /// For the services of a stack file.
    builds: Option<StackBuilds<'a>>,
    /// The builds and pulls that policies and options ask for have run: a second request does not repeat them.
    is_fresh: std::cell::Cell<bool>,
}

/// Value of `--pull`; `None` = the policy of the stack file. clap has validated the word.
fn policy(option: Option<&str>) -> Option<PullPolicy> {
    match option? {
        "always" => Some(PullPolicy::Always),
        "never" => Some(PullPolicy::Never),
        "build" => Some(PullPolicy::Build),
        "policy" => None,
        _ => Some(PullPolicy::Missing),
    }
}

impl<'a> Images<'a> {
    /// The images of some services. `option` is `--pull`, `quiet` is `--quiet-pull`.
    pub fn of<'s>(
        services: impl IntoIterator<Item = (&'s str, &'s ServiceSpec)>,
        option: Option<&str>,
        quiet: bool,
    ) -> Self {
        Self { needed: needed(services, policy(option), PullPolicy::Missing), quiet, ..Self::default() }
    }

    /// The same images, of which some are built. `option` is `--pull`.
    pub(crate) fn with_builds(self, builds: StackBuilds<'a>, option: Option<&str>) -> Self {
        Self { builds: Some(builds.with_policy(policy(option))), ..self }
    }

    /// The service whose `build` section makes an image; `None` if it is not to be built.
    fn builder(&self, image: &str) -> Option<String> {
        self.builds.as_ref().filter(|builds| builds.when != BuildWhen::Never)?.builder(image)
    }

    /// Images that the agent would not report as missing: those that may be outdated, have another platform,
    /// or are used beside the service's own image.
    fn images_to_refresh(&self) -> Vec<PullImage> {
        let asked = |image: &&PullImage| {
            image.when != PullWhen::Missing || !image.platform.is_empty() || self.needed.further.contains(&image.name)
        };
        self.needed.images.iter().filter(asked).cloned().collect()
    }

    /// Why this image must not be pulled.
    fn why_not_pulled(&self, name: &str) -> Option<SkipReason> {
        if self.needed.images.iter().any(|image| image.name == name) {
            return None;
        }
        self.needed.skipped.iter().find(|skipped| skipped.image == name).map(|skipped| skipped.why)
    }

    /// Pull requests for missing images.
    ///
    /// # Errors
    /// For the first image that must not be pulled.
    fn missing(&self, names: &[String]) -> Result<Vec<PullImage>, ErrorDetail> {
        names.iter().map(|name| self.pull_of_missing(name)).collect()
    }

    fn pull_of_missing(&self, name: &String) -> Result<PullImage, ErrorDetail> {
        if let Some(why) = self.why_not_pulled(name) {
            let detail = ErrorDetail::new(ErrorCode::ImageMissing, format!("image not found: {name}; {why}"));
            let is_built = self.builds.as_ref().is_some_and(|builds| builds.builder(name).is_some());
            return Err(detail.with_hint(if is_built {
                "omit `--no-build`, or run `orch build`".to_owned()
            } else {
                format!("pull it with `orch image pull {name}`")
            }));
        }
        let known = self.needed.images.iter().find(|image| image.name == *name).cloned();
        Ok(PullImage {
            when: PullWhen::Missing,
            ..known.unwrap_or(PullImage { name: name.clone(), ..PullImage::default() })
        })
    }

    /// Rejects a plan that needs images which must not be pulled.
    ///
    /// # Errors
    /// For the first such image.
    pub(crate) fn check_plan(&self, plan: &PlanView) -> Result<(), ErrorDetail> {
        let pulls = plan.operations.iter().filter(|operation| operation.action == OperationAction::Pull);
        let names = pulls.filter_map(|operation| Some(operation.resource.strip_prefix("image ")?.to_owned()));
        self.missing(&names.filter(|name| self.builder(name).is_none()).collect::<Vec<_>>()).map(drop)
    }

    /// Names the images that will be built: the server knows only that they are missing.
    pub(crate) fn name_builds(&self, plan: &mut PlanView) {
        for operation in plan.operations.iter_mut().filter(|operation| operation.action == OperationAction::Pull) {
            if operation.resource.strip_prefix("image ").is_some_and(|image| self.builder(image).is_some()) {
                operation.action = OperationAction::Build;
            }
        }
    }

    /// Whether [`Self::provide`] builds images before it sends the request.
    pub(crate) fn begins_with_builds(&self) -> bool {
        self.builds.as_ref().is_some_and(|builds| !builds.first().is_empty())
    }

    /// Prints a hint if the sources of built images have changed. `run`: the service of a `run`; `None` = `up`.
    pub(crate) async fn report_stale(&self, settings: &Settings, client: &Client, run: Option<&str>) {
        if let Some(builds) = &self.builds {
            builds.report_stale(settings, client, run).await;
        }
    }

    /// Sends a request. If the agent reports missing images, provides them and repeats the request.
    ///
    /// # Errors
    /// When the request, a pull or a transfer fails.
    pub async fn provide<T>(
        &self,
        settings: &Settings,
        client: &Client,
        request: impl AsyncFn() -> Result<T, ClientError>,
    ) -> Result<T> {
        if !self.is_fresh.replace(true) {
            self.refresh(settings, client).await?;
        }
        match request().await {
            Err(ClientError::Refused(detail))
                if detail.code == ErrorCode::ImageMissing && !detail.subjects.is_empty() =>
            {
                // An image of this host takes precedence over one with the same name in a registry.
                let missing = upload::send_missing(settings, client, &detail.subjects).await?;
                let missing = self.build_missing(settings, client, missing).await?;
                let images = self.missing(&missing).map_err(ClientError::Refused)?;
                self.needed.pull(settings, client, images, self.quiet).await?.check(settings)?;
                Ok(request().await?)
            }
            answer => Ok(answer?),
        }
    }

    /// Builds and pulls the images that policies and options ask for, whether they are missing or not.
    async fn refresh(&self, settings: &Settings, client: &Client) -> Result<()> {
        let names = self.needed.images.iter().filter(|image| image.when == PullWhen::Missing).map(|image| &image.name);
        let names = names.chain(self.needed.skipped.iter().map(|skipped| &skipped.image));
        let is_of_file = |name: &&String| self.builds.as_ref().is_some_and(|builds| builds.builder(name).is_some());
        upload::send_rebuilt(settings, client, names.filter(|name| !is_of_file(name)).cloned().collect()).await?;
        let mut first = self.builds.as_ref().map(StackBuilds::first).unwrap_or_default();
        if let Some(builds) = &self.builds {
            first.extend(builds.taken_back(settings, client).await);
        }
        if !first.is_empty()
            && let Some(builds) = &self.builds
        {
            builds.build(settings, client, &first).await?;
        }
        let mut refreshed = self.images_to_refresh();
        refreshed.retain(|image| self.builder(&image.name).is_none_or(|service| !first.contains(&service)));
        if !refreshed.is_empty() {
            let mut outcome = self.needed.pull(settings, client, refreshed, self.quiet).await?;
            // An image that can be built needs no pull: it is built if it is missing.
            outcome.failed.retain(|failed| self.builder(&failed.image).is_none());
            outcome.check(settings)?;
        }
        Ok(())
    }

    /// Builds the images that can be built and are in no registry. Returns the others.
    async fn build_missing(&self, settings: &Settings, client: &Client, missing: Vec<String>) -> Result<Vec<String>> {
        let Some(builds) = &self.builds else { return Ok(missing) };
        let (buildable, mut others): (Vec<String>, Vec<String>) =
            missing.into_iter().partition(|image| self.builder(image).is_some());
        let may_be_published = buildable.iter().filter(|image| self.needed.buildable.contains(*image));
        let published = outdated::published(client, may_be_published.cloned().collect()).await;
        let (pulled, built): (Vec<String>, Vec<String>) =
            buildable.into_iter().partition(|image| published.contains(image));
        let services: BTreeSet<String> = built.iter().filter_map(|image| self.builder(image)).collect();
        if !services.is_empty() {
            builds.build(settings, client, &services).await?;
        }
        others.extend(pulled);
        Ok(others)
    }
}

#[cfg(test)]
mod tests {
    use orch_api::control::OperationView;

    use super::*;

    fn images(option: Option<&str>) -> Images<'static> {
        let service = |image: &str, policy: Option<PullPolicy>, platform: Option<&str>| ServiceSpec {
            image: image.to_owned(),
            pull_policy: policy,
            platform: platform.map(str::to_owned),
            ..ServiceSpec::default()
        };
        let services = [
            service("a", None, None),
            service("b", Some(PullPolicy::Always), None),
            service("c", Some(PullPolicy::Every("1h".parse().unwrap())), None),
            service("d", Some(PullPolicy::Never), None),
            service("e", None, Some("linux/arm64")),
        ];
        Images::of(services.iter().map(|service| ("web", service)), option, false)
    }

    #[test]
    fn pull_option_overrides_the_policy_of_the_file() {
        let images_to_refresh = |option| {
            let images = images(option).images_to_refresh();
            images.into_iter().map(|image| format!("{} {:?}", image.name, image.when)).collect::<Vec<_>>().join(", ")
        };
        assert_eq!(images_to_refresh(None), "b Always, c OlderThan(3600), e Missing");
        assert_eq!(images_to_refresh(Some("policy")), images_to_refresh(None));
        assert_eq!(images_to_refresh(Some("always")), "a Always, b Always, c Always, d Always, e Always");
        assert_eq!(images_to_refresh(Some("never")), "");
    }

    #[test]
    fn missing_images_are_pulled_unless_their_policy_forbids_it() {
        let plan = |image: &str| {
            let action = OperationAction::Pull;
            let resource = format!("image {image}");
            PlanView {
                operations: vec![OperationView { action, resource, ..OperationView::default() }],
                changes: 1,
                ..PlanView::default()
            }
        };
        assert_eq!(images(None).check_plan(&plan("a")), Ok(()));
        assert!(images(None).check_plan(&plan("d")).unwrap_err().message.contains("never"));
        assert!(images(Some("never")).check_plan(&plan("a")).is_err());
        assert_eq!(images(Some("missing")).check_plan(&plan("d")), Ok(()));
    }
}
