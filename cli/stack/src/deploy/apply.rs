//! Applies a stack file: the request, the images that it needs, and the wait for its services.

use std::collections::BTreeMap;

use anyhow::Result;
use orch_api::client::{Client, ClientError};
use orch_api::control::{ApplyRequest, ApplyResponse, Goal, UpOptions, VolumeCreate};
use orch_api::error::{ErrorCode, Reason};
use orch_api::routes;
use orch_console::args::{Building, UpCommon, UpData};
use orch_console::exit::Failure;
use orch_console::printer;
use orch_console::settings::Settings;
use orch_spec::model::{MountSource, StackSpec};
use orch_spec::request::project_folder;

use crate::compose::compose_project;
use crate::compose::differences::{Anonymous, Comparison};
use crate::follow::{Follow, follow};
use crate::image::build::StackBuilds;
use crate::image::transfer::provision::Images;
use crate::project::git;
use crate::project::stack_file::Loaded;

/// The request's options from those of the command line.
///
/// # Errors
/// For an invalid `--scale`.
pub(crate) fn options(loaded: &Loaded, common: &UpCommon, services: &[String]) -> Result<UpOptions, Failure> {
    Ok(UpOptions {
        services: services.to_vec(),
        no_deps: common.no_deps,
        // As in Compose: a container that stays would keep its volumes.
        force_recreate: common.force_recreate || common.renew_anon_volumes && !common.no_recreate,
        no_recreate: common.no_recreate,
        always_recreate_deps: common.always_recreate_deps,
        renew_anonymous_volumes: common.renew_anon_volumes,
        remove_orphans: common.remove_orphans || loaded.is_set("COMPOSE_REMOVE_ORPHANS"),
        all_resources: loaded.all_resources,
        scale: scales(&common.scale)?,
        timeout: common.timeout,
        share_binds: common.share_binds,
        ignore_orphans: loaded.is_set("COMPOSE_IGNORE_ORPHANS"),
        source: project_folder(&loaded.files).and_then(git::commit),
        repository: project_folder(&loaded.files).and_then(git::repository),
        ..UpOptions::default()
    })
}

/// Values of `--scale`.
///
/// # Errors
/// For the first invalid one.
pub(crate) fn scales(texts: &[String]) -> Result<BTreeMap<String, u32>, Failure> {
    let mut scales = BTreeMap::new();
    for text in texts {
        let invalid = || Failure::usage(format!("--scale {text}: use SERVICE=NUMBER, for example web=3"));
        let (service, number) = text.split_once('=').ok_or_else(invalid)?;
        scales.insert(service.to_owned(), number.parse().map_err(|_| invalid())?);
    }
    Ok(scales)
}

/// The request of `up`.
///
/// # Errors
/// For a service that is not in the file.
pub(crate) fn apply_request(loaded: &Loaded, options: UpOptions, goal: Goal) -> Result<ApplyRequest, Failure> {
    loaded.chosen(&options.services, false)?;
    loaded.chosen(&options.scale.keys().cloned().collect::<Vec<_>>(), false)?;
    Ok(ApplyRequest {
        spec: loaded.spec.clone(),
        files: loaded.files.clone(),
        options,
        goal: Some(goal),
        new_snapshot: false,
        change_passphrase: false,
    })
}

/// Images of these services and their dependencies.
///
/// # Errors
/// For a service that is not in the file.
pub(crate) fn images<'a>(loaded: &'a Loaded, common: &UpCommon, services: &[String]) -> Result<Images<'a>, Failure> {
    let services = loaded.chosen(services, !common.no_deps)?;
    let images = Images::of(loaded.spec.selected(services.as_ref()), common.pull.as_deref(), common.quiet_pull);
    Ok(images.with_builds(StackBuilds::new(loaded, services, &common.building), common.pull.as_deref()))
}

/// Applies a stack, and provides the images that it needs.
///
/// # Errors
/// When the agent refuses it, or an image cannot be provided.
pub(crate) async fn apply(
    settings: &Settings,
    client: &Client,
    request: &ApplyRequest,
    images: &Images<'_>,
) -> Result<ApplyResponse> {
    apply_with_data(settings, client, request, images, &UpData::default()).await
}

/// As [`apply`], with a snapshot before it or data from one.
///
/// # Errors
/// As [`apply`].
pub(crate) async fn apply_with_data(
    settings: &Settings,
    client: &Client,
    request: &ApplyRequest,
    images: &Images<'_>,
    data: &UpData,
) -> Result<ApplyResponse> {
    compose_project::check_beside(client, &request.spec).await?;
    record_external_volumes(client, &request.spec).await;
    let fetched = super::data::fetch(settings, client, request, data).await?;
    let data = fetched.as_ref().unwrap_or(data);
    let send = async || {
        client.check_volumes_for_released_agent(&request.spec, &request.options).await?;
        client.check_paths_for_released_agent(request).await?;
        let answer = super::data::apply(settings, client, request, data).await;
        if matches!(&answer, Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::ImageMissing) {
            refuse_early(client, request).await?;
        }
        answer
    };
    if images.begins_with_builds() {
        refuse_early(client, request).await?;
    }
    let response: ApplyResponse = match images.provide(settings, client, send).await {
        Err(error) if compose_project::take_over(client, request, &error).await? => send().await?,
        response => response?,
    };
    crate::snapshot_work::show_created_repository(settings, response.created_repository.as_deref());
    printer::warnings(&response.warnings);
    if request.options.all_resources && !client.call(&routes::CLUSTER, [], &()).await?.open {
        create_unused_volumes(client, &request.spec).await?;
    }
    Ok(response)
}

/// Before images are built or pulled, returns the refusals that no image can change. Others come with the request itself.
async fn refuse_early(client: &Client, request: &ApplyRequest) -> Result<(), ClientError> {
    let Err(ClientError::Refused(refusal)) = client.call(&routes::PLAN_STACK, [&request.spec.name], request).await
    else {
        return Ok(());
    };
    if !matches!(refusal.reason, Some(Reason::PortPublished | Reason::LastingData)) {
        return Ok(());
    }
    // The port may be that of a project of Compose which the stack takes over.
    let takeover = compose_project::plan(client, request, &ClientError::Refused(refusal.clone()).into()).await;
    if matches!(takeover, Ok(None)) { Err(ClientError::Refused(refusal)) } else { Ok(()) }
}

/// Creates the volumes on a single host that no service mounts: a node creates only those of its containers.
async fn create_unused_volumes(client: &Client, spec: &StackSpec) -> Result<()> {
    let mounts = spec.services.values().flat_map(|service| &service.volumes);
    let used: Vec<&String> = mounts
        .filter_map(|mount| match &mount.source {
            MountSource::Volume { name, .. } => name.as_ref(),
            _ => None,
        })
        .collect();
    for (_, volume) in spec.volumes.iter().filter(|(key, volume)| !volume.external && !used.contains(key)) {
        let name = volume.name.clone();
        let options = volume.driver_opts.clone();
        let wanted = orch_api::node::VolumeView { name, options, ..Default::default() };
        client.call(&routes::CREATE_NODE_VOLUME, [], &wanted).await?;
    }
    Ok(())
}

/// Tells the control plane of external volumes that only the node knows: those that Docker's API has created and nothing has used yet.
///
/// Among several nodes their services might go to another, so there `orch volume create` must do it. If this fails, the request says what is
/// missing.
pub(crate) async fn record_external_volumes(client: &Client, spec: &StackSpec) {
    for name in spec.volumes.values().filter(|volume| volume.external).map(|volume| &volume.name) {
        if client.call(&routes::VOLUME, [name], &()).await.is_err()
            && let Ok(volume) = client.call(&routes::NODE_VOLUME, [name], &()).await
            && client.call(&routes::CLUSTER, [], &()).await.is_ok_and(|cluster| !cluster.has_other_nodes())
        {
            let name = volume.name;
            let labels = volume.labels;
            let driver_opts = volume.options;
            let request = VolumeCreate { name, labels, driver_opts, ..VolumeCreate::default() };
            let _ = client.call(&routes::CREATE_VOLUME, [], &request).await;
        }
    }
}

/// Starts services in the background, as `up -d --build` does: files may have changed while nothing watched them.
pub(crate) async fn start(settings: &Settings, client: &Client, loaded: &Loaded, services: &[String]) -> Result<()> {
    let building = Building { build: true, ..Building::default() };
    start_with(settings, client, loaded, services, &UpCommon { building, ..UpCommon::default() }, Anonymous::Kept).await
}

/// Recreates the containers of services whose image has changed.
pub(crate) async fn recreate(settings: &Settings, client: &Client, loaded: &Loaded, services: &[String]) -> Result<()> {
    let building = Building { no_build: true, ..Building::default() };
    start_with(
        settings,
        client,
        loaded,
        services,
        &UpCommon { no_deps: true, building, ..UpCommon::default() },
        Anonymous::Kept,
    )
    .await
}

/// `up -d` with these options.
pub(crate) async fn start_with(
    settings: &Settings,
    client: &Client,
    loaded: &Loaded,
    services: &[String],
    common: &UpCommon,
    anonymous: Anonymous,
) -> Result<()> {
    let request = apply_request(loaded, options(loaded, common, services)?, Goal::Started)?;
    let images = images(loaded, common, services)?;
    let comparison = Comparison::of_request(settings, client, &request).await;
    let response = apply(settings, client, &request, &images).await?;
    comparison.note_deployment(client, &request, &response, anonymous).await;
    let what = Follow::new(&loaded.spec.name, loaded.chosen(services, !common.no_deps)?, Goal::Started, response)
        .showing_plan();
    follow(client, settings, &what).await.map(drop)
}
