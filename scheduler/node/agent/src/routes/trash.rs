//! The removed volumes that this node still has.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use orch_api::trash::{TrashState, TrashedVolume};
use orch_engine::volume::{Trashed, VolumeError};

use super::{Answer, blocking};
use crate::host::config::LOCAL_GROUP;
use crate::resources::copies;
use crate::{Shared, now_ms};

fn show(volume: &Trashed, state: TrashState) -> TrashedVolume {
    TrashedVolume {
        id: volume.id.clone(),
        name: volume.name.clone(),
        anonymous: volume.is_anonymous,
        stack: volume.group.clone().filter(|group| group != LOCAL_GROUP).unwrap_or_default(),
        data: volume.data.clone(),
        state,
        removed_at: volume.removed_ms(),
        removed_ms_ago: now_ms().saturating_sub(volume.removed_ms()),
        expires_at: volume.expires_ms(),
        bytes: None,
    }
}

pub(super) fn measured(volume: &Trashed, bytes: u64) -> TrashedVolume {
    TrashedVolume { bytes: Some(bytes), ..show(volume, TrashState::Kept) }
}

pub(super) async fn list(State(shared): State<Arc<Shared>>) -> Answer<Vec<TrashedVolume>> {
    blocking(move || {
        let trash = shared.engine.volumes().trash();
        let mut volumes: Vec<_> = trash.list().iter().map(|volume| show(volume, TrashState::Kept)).collect();
        volumes.extend(trash.erased_early().iter().map(|volume| show(volume, TrashState::Erased)));
        volumes.sort_by_key(|volume| volume.removed_at);
        Ok(Json(volumes))
    })
    .await
}

pub(super) async fn erase(
    State(shared): State<Arc<Shared>>,
    Json(ids): Json<Vec<String>>,
) -> Answer<Vec<TrashedVolume>> {
    blocking(move || {
        let mut erased = Vec::new();
        for id in &ids {
            let volume = shared.engine.volumes().trash().erase(id).map_err(VolumeError::from)?;
            erased.extend(volume.map(|volume| show(&volume, TrashState::Erased)));
        }
        Ok(Json(erased))
    })
    .await
}

pub(super) async fn bring_back(State(shared): State<Arc<Shared>>, Path(id): Path<String>) -> Answer<()> {
    blocking(move || {
        let trashed = shared.engine.volumes().trash().list().into_iter().find(|volume| volume.id == id);
        let name = trashed.ok_or_else(|| VolumeError::NotInTrash { id: id.clone() })?.name;
        copies::check_writable(&shared, &name)?;

        shared.engine.bring_back_volume(&id)?;
        shared.lock().observed.volumes.insert(name.clone());
        copies::refresh(&shared, &name);
        Ok(Json(()))
    })
    .await
}
