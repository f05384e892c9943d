//! What a restore will do, said before it begins.

use orch_api::cluster::ClusterView;
use orch_cluster_backup::Backup;

use crate::cells::timestamp;

/// The effects of restoring a backup on a host that is now in `present`, with these stacks and the data of these volumes.
pub(super) fn effects(backup: &Backup, present: &ClusterView, stacks: &[String], volumes: &[&str]) -> Vec<String> {
    let state = &backup.state;
    let mut effects =
        vec![format!("the state returns to {}; no copy of a volume is touched", timestamp(Some(state.changed_at())))];
    let hostname = |node: &str| {
        let known = present.versions.iter().find(|version| version.node == node);
        known.map_or(node.to_owned(), |version| version.hostname.clone())
    };
    if present.open && present.id == state.cluster {
        let others = present.members.iter().filter(|member| member.node != present.node);
        let (known, unknown): (Vec<_>, Vec<_>) =
            others.partition(|member| state.security.members.contains_key(&member.node.as_str().into()));
        let names = |members: &[&orch_api::cluster::PeerView]| {
            members.iter().map(|member| hostname(&member.node)).collect::<Vec<_>>().join(", ")
        };
        if !unknown.is_empty() {
            effects.push(format!("nodes that have joined since must leave and join again: {}", names(&unknown)));
        }
        if present.authority != hex::encode(orch_api::tls::digest(&state.security.authority)) {
            let nodes = if known.is_empty() {
                String::new()
            } else {
                format!(", and {} must leave and join again", names(&known))
            };
            effects.push(format!(
                "the CA has been replaced since: the former one returns, clients must be created again{nodes}"
            ));
        }
    }
    if state.security.is_open() {
        effects.push("clients and tokens that were revoked since are valid again; newer ones are not".to_owned());
    }
    let newer: Vec<&str> = stacks.iter().filter(|name| !state.stacks.contains_key(*name)).map(String::as_str).collect();
    if !newer.is_empty() {
        effects
            .push(format!("the containers of these stacks are removed, and their volumes stay: {}", newer.join(", ")));
    }
    let used = state.volumes.values().filter(|volume| !volume.users.is_empty() && volume.has_own_files());
    for volume in used.filter(|volume| !state.security.is_open() && !volumes.contains(&volume.name.as_str())) {
        let fate =
            if present.open || !stacks.is_empty() { "its service waits" } else { "with --force it starts empty" };
        effects.push(format!("this host has no data of volume {}: {fate}", volume.name));
    }
    if present.encrypted == Some(true) && !state.encryption.is_wanted {
        effects.push(
            "encryption between nodes ends: it began later; `orch cluster encryption on` starts it again".to_owned(),
        );
    }
    if present.backups.is_some() && state.backups.is_none() {
        effects.push(
            "scheduled backups end: they began later; `orch cluster backup --every` starts them again".to_owned(),
        );
    }
    let unfinished = state.volumes.values().filter(|volume| volume.moving.is_some() || volume.removing);
    effects.extend(unfinished.map(|volume| {
        let work = if volume.removing { "removal" } else { "move" };
        format!("the {work} of volume {} that was in progress ends; its newest copy is used", volume.name)
    }));
    let services = state.stacks.values().flat_map(|stack| stack.services.iter().map(move |service| (stack, service)));
    let scheduled = services.filter(|(_, (_, service))| state.revision(service.revision).spec.schedule().is_some());
    let scheduled: Vec<String> = scheduled.map(|(stack, (name, _))| format!("{}_{name}", stack.name)).collect();
    if !scheduled.is_empty() {
        effects.push(format!("schedules continue from now, and repeat no run: {}", scheduled.join(", ")));
    }
    effects
}
