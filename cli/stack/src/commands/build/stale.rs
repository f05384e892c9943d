//! Tells which built images are older than their sources. Nothing is built for it, and only changed files are read.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use orch_api::build::{BuildEvent, BuildRequest};
use orch_api::client::Client;
use orch_api::routes;
use orch_console::printer;
use orch_console::settings::{Progress, Settings};

use super::{BuildWhen, Builds, StackBuilds};
use crate::build::request::BuildOptions;

impl StackBuilds<'_> {
    /// Prints a hint if the sources of some services have changed since their images were built.
    pub(in super::super) async fn report_stale(&self, settings: &Settings, client: &Client) {
        if settings.quiet || settings.progress == Progress::Quiet {
            return;
        }
        let services: BTreeSet<String> =
            self.built().map(|(name, _)| name.clone()).filter(|name| !self.fresh.borrow().contains(name)).collect();
        // To compare them, the files of this machine would have to be sent.
        if settings.remote.is_some() {
            let names = Vec::from_iter(services.iter().map(String::as_str)).join(", ");
            if !names.is_empty() {
                printer::message(&format!("note: edits of the sources of {names} need `orch up --build`"));
            }
            return;
        }
        let stale = join_all(services.iter().map(|name| self.is_stale(client, name))).await;
        let names: Vec<&str> = services
            .iter()
            .zip(stale)
            .filter(|(_, is_stale)| *is_stale == Some(true))
            .map(|(name, _)| name.as_str())
            .collect();
        match names.as_slice() {
            [] => {}
            [name] => printer::message(&format!(
                "the sources of {name} have changed since its image was built: `orch up --build` builds it again"
            )),
            names => printer::message(&format!(
                "the sources of {} have changed since their images were built: `orch up --build` builds them again",
                names.join(", ")
            )),
        }
    }

    /// The services whose images a rollback has taken back, and whose sources may have changed since. Building them again is what their user
    /// means: the name still stands for the image that has failed.
    pub(in super::super) async fn taken_back(&self, settings: &Settings, client: &Client) -> BTreeSet<String> {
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
