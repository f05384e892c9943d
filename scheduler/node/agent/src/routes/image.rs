//! Images.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{Query, RawQuery, State};
use axum::http::Response;
use orch_api::change::ImageRemovalPlan;
use orch_api::error::{ErrorCode, ErrorDetail};
use orch_api::node::{Held, ImageView};
use orch_api::query::{ImageListQuery, ImageQuery, ImageRemovalQuery, TagQuery};
use orch_engine::holds::Holder;
use orch_engine::image::{Image, ImageError, ImportOptions, Platform};

use super::{Answer, Refusal, blocking, image_detail};
use crate::Shared;
use crate::host::body::{body_reader, written_body};
use crate::resources::image::{disk_space, needs};

impl From<ImageError> for Refusal {
    fn from(error: ImageError) -> Self {
        Self(image_detail(&error))
    }
}

pub(super) fn view(shared: &Shared, image: &Image) -> ImageView {
    let id = image.id.to_string();
    let containers = shared.engine.list().iter().filter(|c| c.config.image_id == id).count();
    ImageView {
        id,
        references: image.references.clone(),
        size: image.size,
        created: image.created.clone().unwrap_or_default(),
        containers: u32::try_from(containers).unwrap_or(u32::MAX),
        needed: false,
        needed_by: String::new(),
        digests: image.digests.clone(),
        confirmed_digests: shared.engine.images().registry_digests(image.id),
        nodes: Vec::new(),
    }
}

pub(super) async fn list(
    State(shared): State<Arc<Shared>>,
    Query(query): Query<ImageListQuery>,
) -> Answer<Vec<ImageView>> {
    let needs = needs::find(&shared, !query.for_removal).await?;
    let inner = shared.clone();
    let here: Vec<ImageView> = blocking(move || {
        let mut views = Vec::new();
        for image in &inner.engine.images().list()? {
            let view = view(&inner, image);
            let holders =
                if view.containers == 0 { inner.engine.images().holders(image.id, &needs) } else { Vec::new() };
            let needed_by = holders.first().map(kind_of).unwrap_or_default().to_owned();
            views.push(ImageView { needed: !holders.is_empty(), needed_by, ..view });
        }
        Ok(views)
    })
    .await?;

    let elsewhere = if query.all_nodes { shared.control.images_elsewhere().await } else { Vec::new() };
    if elsewhere.is_empty() {
        return Ok(Json(here));
    }
    let hostname = crate::host::uname::hostname();
    Ok(Json(merged(std::iter::once((hostname, here)).chain(elsewhere))))
}

/// A holder without its name: clients that are bound to one stack get this list, too.
fn kind_of(holder: &Holder) -> &'static str {
    match holder {
        Holder::Rollback(_) => "a rollback",
        Holder::Snapshot(_) | Holder::Snapshots(_) => "a snapshot",
        Holder::Restore(_) => "a restore",
        Holder::Pull | Holder::Export => "a transfer",
        _ => "a service",
    }
}

/// Merges the lists of all nodes: one entry per image, with its nodes and all its names.
fn merged(nodes: impl Iterator<Item = (String, Vec<ImageView>)>) -> Vec<ImageView> {
    let mut merged: Vec<ImageView> = Vec::new();
    let mut places: BTreeMap<String, usize> = BTreeMap::new();
    for (hostname, images) in nodes {
        for image in images {
            let place = *places.entry(image.id.clone()).or_insert(merged.len());
            let Some(known) = merged.get_mut(place) else {
                merged.push(ImageView { nodes: vec![hostname.clone()], ..image });
                continue;
            };

            known.nodes.push(hostname.clone());
            known.containers += image.containers;
            known.needed |= image.needed;
            if known.needed_by.is_empty() {
                known.needed_by = image.needed_by;
            }
            for (all, more) in [
                (&mut known.references, image.references),
                (&mut known.digests, image.digests),
                (&mut known.confirmed_digests, image.confirmed_digests),
            ] {
                all.extend(more);
                all.sort();
                all.dedup();
            }
        }
    }
    merged
}

pub(super) async fn inspect(
    State(shared): State<Arc<Shared>>,
    Query(query): Query<ImageQuery>,
) -> Answer<serde_json::Value> {
    blocking(move || Ok(Json(shared.engine.images().inspect(&query.name)?))).await
}

pub(super) async fn remove(
    State(shared): State<Arc<Shared>>,
    Query(query): Query<ImageRemovalQuery>,
) -> Answer<Vec<String>> {
    let needs = needs::find(&shared, query.force).await?;
    blocking(move || {
        // As in Docker, `force` takes single names from the image of a running container, but not all of them by its id.
        let id = shared.engine.images().id_of(&query.name).map(|id| id.to_string()).unwrap_or_default();
        let is_by_id = id.trim_start_matches("sha256:").starts_with(query.name.trim_start_matches("sha256:"));
        let runs = || shared.engine.list().iter().any(|info| info.config.image_id == id && info.state.phase.is_alive());
        let removed = shared.engine.images().remove(&query.name, &needs, query.force && !(is_by_id && runs()))?;

        let mut lines: Vec<String> = removed.untagged.iter().map(|name| format!("untagged: {name}")).collect();
        lines.extend(removed.deleted.map(|id| format!("deleted: {id}")));
        Ok(Json(lines))
    })
    .await
}

pub(super) async fn plan_removal(State(shared): State<Arc<Shared>>, Json(plan): Json<ImageRemovalPlan>) -> Answer<()> {
    let needs = needs::find(&shared, false).await?;
    blocking(move || Ok(Json(shared.engine.images().check_removal(&plan.name, &needs, &plan.ending)?))).await
}

pub(super) async fn holders(State(shared): State<Arc<Shared>>, Query(query): Query<ImageQuery>) -> Answer<Held> {
    let needs = needs::find(&shared, false).await?;
    blocking(move || {
        let images = shared.engine.images();
        Ok(Json(Held { held_by: images.holders(images.find(&query.name)?.id, &needs) }))
    })
    .await
}

pub(super) async fn tag(State(shared): State<Arc<Shared>>, Query(query): Query<TagQuery>) -> Answer<()> {
    blocking(move || {
        let images = shared.engine.images();
        images.note_origin(images.find(&query.name)?.id, orch_engine::image::Origin::Person)?;
        Ok(Json(images.tag(&query.name, &query.target)?))
    })
    .await
}

pub(super) async fn history(
    State(shared): State<Arc<Shared>>,
    Query(query): Query<ImageQuery>,
) -> Answer<Vec<serde_json::Value>> {
    blocking(move || {
        let images = shared.engine.images();
        let mut sizes = images.layer_bytes(&query.name)?.into_iter();
        let mut steps = Vec::new();
        for entry in images.history(&query.name)? {
            let size = if entry.empty_layer { 0 } else { sizes.next().unwrap_or(0) };
            let mut step = serde_json::to_value(entry).unwrap_or_default();
            step["size"] = size.into();
            steps.push(step);
        }

        // Some tools add layers without a step.
        steps.extend(sizes.map(|size| serde_json::json!({ "size": size })));
        // Newest first, as people read it.
        steps.reverse();
        Ok(Json(steps))
    })
    .await
}

/// All values of a repeated query key, which serde does not support.
pub(super) fn repeated(query: Option<&str>, key: &str) -> Vec<String> {
    let pairs = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    pairs.filter(|(name, _)| name == key).map(|(_, value)| value.into_owned()).collect()
}

pub(super) async fn import(
    State(shared): State<Arc<Shared>>,
    RawQuery(query): RawQuery,
    body: Body,
) -> Answer<ImageView> {
    let query = query.as_deref();
    let first = |key: &str| repeated(query, key).into_iter().next().filter(|text| !text.is_empty());
    let platform = first("platform").map(|text| {
        Platform::parse(&text).ok_or_else(|| {
            ErrorDetail::new(ErrorCode::Invalid, format!("invalid platform {text:?}: use the form linux/arm64"))
        })
    });
    let options = ImportOptions {
        platform: platform.transpose()?,
        reference: first("reference"),
        config: orch_build::apply_changes(Default::default(), &repeated(query, "change"))?,
        message: first("message"),
        ..ImportOptions::default()
    };

    let reader = body_reader(first("url").map_or(body, |url| downloaded(&shared, url)));
    blocking(move || {
        let image = shared.engine.images().import(reader, &options)?;
        Ok(Json(view(&shared, &image)))
    })
    .await
}

/// The file at an address, as it arrives.
fn downloaded(shared: &Shared, url: String) -> Body {
    let registries = shared.images.registries.clone();
    let runtime = tokio::runtime::Handle::current();
    // Writing waits for the import, so it must leave the runtime's context.
    written_body(move |to| {
        runtime
            .block_on(registries.download(&url, |piece| tokio::task::block_in_place(|| to.write_all(piece))))
            .map(drop)
    })
}

pub(super) async fn load(State(shared): State<Arc<Shared>>, body: Body) -> Answer<Vec<ImageView>> {
    disk_space::free_space(&shared, 0).await;
    let reader = body_reader(body);
    blocking(move || {
        let images = shared.engine.images();
        let loaded = images.load(reader)?;
        let views = loaded.iter().filter_map(|l| {
            let image = images.find(&l.id.to_string()).ok()?;
            Some(ImageView { references: l.references.clone(), ..view(&shared, &image) })
        });
        Ok(Json(views.collect()))
    })
    .await
}

pub(super) async fn save(
    State(shared): State<Arc<Shared>>,
    RawQuery(query): RawQuery,
) -> Result<Response<Body>, Refusal> {
    let names = repeated(query.as_deref(), "name");
    if names.is_empty() {
        return Err(ErrorDetail::new(ErrorCode::Invalid, "no image specified").into());
    }
    for name in &names {
        shared.engine.images().find(name)?;
    }

    let body = written_body(move |writer| {
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        shared.engine.images().save(&names, writer)
    });
    Ok(Response::new(body))
}

pub(super) async fn files(
    State(shared): State<Arc<Shared>>,
    RawQuery(query): RawQuery,
) -> Result<Response<Body>, Refusal> {
    let name = repeated(query.as_deref(), "name").pop().unwrap_or_default();
    shared.engine.images().find(&name)?;
    Ok(Response::new(written_body(move |writer| shared.engine.write_files(&name, writer))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_on_several_nodes_is_listed_once_with_all_names() {
        let image = |id: &str, name: &str| ImageView {
            id: id.to_owned(),
            references: vec![name.to_owned()],
            containers: 1,
            ..ImageView::default()
        };
        let nodes = [
            ("one".to_owned(), vec![image("a", "web:1"), image("b", "db:1")]),
            ("two".to_owned(), vec![image("a", "web:latest")]),
        ];
        let listed = merged(nodes.into_iter());
        assert_eq!((listed.len(), listed[0].containers), (2, 2));
        assert_eq!(listed[0].nodes, ["one", "two"]);
        assert_eq!(listed[0].references, ["web:1", "web:latest"]);
        assert_eq!(listed[1].nodes, ["one"]);
    }
}
