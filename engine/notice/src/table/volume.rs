//! Volumes, folders and the trash.

kinds! {
    Warning once anonymous_volume_does_not_move(name, user)
        "the anonymous volume {name} of {user} does not move: the new container gets an empty one; `orch volume export {name}` saves it, and a named volume would move";
    Warning once anonymous_volume_left(name, paths, host)
        "service {name} gets an empty anonymous volume at {paths}; its present one stays on {host}";
    Warning repeats anonymous_volumes_unknown()
        "the present node does not answer; anonymous volumes stay there";
    Warning once changed_volume_hides_files(service, target, file)
        "service {service}: the volume at {target} hides newer files of the image, because a container has changed {file}; `up -V {service}` discards the service's anonymous volumes";
    Note once copy_kept_until_start(from, name)
        "{from} keeps its copy of {name} until the containers run";
    Warning repeats copy_mounts_read_only(name, files)
        "stack {name} is a copy, so it mounts {files} read-only; `--share-binds` lets it write there";
    Note once copy_removed_later(from, name)
        "{from} does not answer; its copy of {name} is removed when it does";
    Note once data_awaits_up(stack)
        "`orch up` starts stack {stack} with this data";
    Note once data_in_trash(span, way_back)
        "the trash keeps the data for {span}; {way_back}";
    Warning once data_stays_on_node(name, node)
        "the data of volume {name} stays on {node}; `orch volume rm {name}` removes it";
    Note once earlier_removal_in_trash(words, when)
        "`orch undo {words}` brings back the data that was removed {when}";
    Note repeats export_of_used_volume(user, name)
        "container {user} uses volume {name}: files that it changes meanwhile may be inconsistent";
    Warning once failover_impossible(replicated, service, other)
        "volume {replicated} cannot fail over: service {service} also mounts {other}, which has no `x-replicate`";
    Warning repeats failover_lost_writes(name, from, to, at, lost_seconds)
        "{name} moved from {from} to {to} at {at}; up to {lost_seconds} s of writes are lost";
    Warning repeats filter_ignored_by_old_agent(host)
        "{host} runs an older orch, which removes only images by a filter";
    Warning once folder_gone_from_node(service, path, what, host)
        "service {service}: {path} is gone from its former node, so it uses {what} on {host}";
    Warning once folder_not_shared(one, other, path, here, there)
        "services {one} and {other} do not share the files of {path}: one runs on {here}, the other on {there}";
    Warning once folder_of_new_node_used(service, host, path)
        "service {service} moves, and uses the files that {host} has in {path}";
    Warning once folder_shared(other, path)
        "stack {other} can write to {path}, too";
    Note once former_copy_stays(other, name)
        "the copy on {other} stays; `orch volume rm --node {other} {name}` removes it";
    Note once former_folder_kept(node, path)
        "{node} keeps its copy as {path}";
    Note once move_continues(name)
        "the managers continue the move; `orch volume inspect {name}` shows where it is";
    Warning once named_volume_hides_files(service, target, volume)
        "service {service}: the volume at {target} hides newer files of the image; {volume} is a named volume, and only anonymous ones follow their image";
    Note once older_data_in_trash(left, command)
        "the trash has older data too, for {left}; {command} brings back the oldest";
    Warning once other_copy_stays(host, name)
        "{host} keeps another copy of volume {name}; `orch volume rm --node {host} {name}` removes it";
    Warning once removal_awaits_node(name, host)
        "volume {name} is not removed until {host} is back; an `up` before that keeps its data";
    Note once removal_awaits_nodes(hosts, name)
        "{hosts} may have volume {name} and will remove it on return";
    Warning repeats replica_in_trouble(why)
        "{why}";
    Warning once replication_needs_managers(managers)
        "services with replicated volumes stop when the cluster has no leader; it has {managers} of the 3 managers that survive the loss of one";
    Note once rest_in_trash(volumes)
        "`orch undo {volumes}` brings back from the trash what the snapshot lacks";
    Warning once restore_takes_shared_data(other, data)
        "stack {other} has data in {data}, which goes back, too";
    Note repeats second_volume_on_node(node, name, time)
        "{node} has another volume {name}, created at {time}: `orch volume pin {name} {node}` gives it to the service";
    Warning repeats start_first_empties_volume(name, paths)
        "service {name}: with `start-first`, new containers get an empty anonymous volume at {paths}";
    Warning once trash_has_no_room(names)
        "less than a tenth of the disk is free, so the trash has not kept {names}";
    Warning once unknown_volume_hides_files(service, target)
        "service {service}: the volume at {target} hides newer files of the image, and may have data; `up -V {service}` discards the service's anonymous volumes";
    Warning once used_volume_hides_files(service, target, user)
        "service {service}: the volume at {target} hides newer files of the image, because {user} uses it; stop that, and restart {service}";
    Warning repeats volume_erased(volume)
        "volume {volume} cannot come back: less than a tenth of the disk was free";
    Warning once volume_has_other_writer(why)
        "{why}";
    Warning repeats volume_in_use(name, users)
        "volume {name} is kept: it is still used by {users}";
    Note repeats volume_kept(name, why)
        "volume {name} is kept{why}";
    Note repeats volume_kept_for_service(name, holders, command)
        "volume {name} is kept for {holders}; `orch {command}` removes it";
    Note repeats volume_kept_for_stack(name, users)
        "volume {name} is kept for another stack: it is used by {users}";
    Warning once volume_lost_with_node(volume, name)
        "volume {volume} was on {name}: its services start with an empty one, or wait if another node has a copy";
    Warning once volume_maybe_elsewhere(name, nodes)
        "volume {name} is new and empty; it is not known whether {nodes} has one of this name";
    Warning once volume_not_refreshed(service, target, error)
        "service {service}: the volume at {target} hides newer files of the image: {error}; the next start tries again";
    Warning repeats volume_options_kept(name)
        "volume {name} exists, and keeps the options that it was created with";
    Warning once volume_pinned_empty(name, host)
        "volume {name} starts empty on {host}";
    Warning once volume_taken_over(name, stack)
        "volume {name} already exists; stack {stack} takes it over with its data, and `down -v` removes it unless it is `external`";
    Warning repeats volume_unusable(why)
        "{why}";
    Warning repeats volumes_kept_for_old_agent()
        "named volumes are kept while an agent runs an older orch; `orch volume rm` removes them";
    Warning repeats volumes_not_listed(error)
        "the volumes of a node cannot be listed: {error}";
    Warning repeats volumes_of_node_missing(host, why)
        "the volumes of {host} are missing here: {why}";
    Note repeats worker_lists_own_volumes()
        "this host is a worker: only its own volumes are known here; managers know all";
}
