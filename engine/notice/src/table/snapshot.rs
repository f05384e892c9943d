//! Snapshots, restores and backups.

kinds! {
    Warning repeats anonymous_volume_not_restored(service, slot, path, fate)
        "the anonymous volume {service}.{slot}:{path} {fate}";
    Warning repeats backup_lacks_image(name)
        "the backup lacks image {name}: the leader cannot get it from any node";
    Warning repeats backup_lacks_secret(secret)
        "the backup lacks {secret}, which this client may not read";
    Warning repeats backup_lacks_sent_files(name)
        "the backup lacks the sent files of image {name}: no node that is up has it";
    Warning repeats backup_maybe_damaged(why)
        "the backup may have damaged blocks: {why}";
    Warning repeats backup_without_images()
        "an older orch has made this backup, without images: a new server needs their registries or sources";
    Warning repeats backup_without_sent_files()
        "the files that were sent from the project are not in the backup: on new hosts, run `orch up --from NAME` in the project's folder";
    Warning repeats backups_in_trouble(why)
        "{why}";
    Warning once backups_return_to_repository(stack, repo, client)
        "the backups of stack {stack} go to {repo} again, which the removed client {client} had chosen";
    Note once data_in_snapshot(name, without)
        "snapshot {name} keeps the data{without}: `orch undo` brings it back, `orch snapshot rm {name}` frees its space";
    Warning repeats external_volume_not_in_snapshot(name)
        "not in the snapshot: {name} (external volume that the stack does not mount yet)";
    Warning once folder_starts_empty(path)
        "{path} no longer exists: its service gets an empty folder";
    Warning repeats former_data_on_down_node(name, hostname, snapshot)
        "{name} keeps its present data: its former data is on {hostname}; `orch snapshot restore {snapshot}` brings it back once that node is up";
    Warning once former_files_stay(name, hostname)
        "the former files of folder {name} stay on {hostname}";
    Warning once former_images_gone()
        "the former images are gone, so only the data comes back";
    Warning repeats former_passphrase_still_opens(why)
        "the former passphrase still opens the repository: {why}; run `orch up --change-passphrase` again";
    Warning once image_of_backup_rebuilt(images)
        "the backup's {images} is lost; the present sources stand in for it";
    Warning repeats job_not_stopped(name)
        "job {name} is not stopped, because it would begin again; the snapshot has half of its work";
    Warning once killed_before_snapshot(name)
        "container {name} has not stopped cleanly: it was killed after its `stop_grace_period`";
    Warning once new_repository_is_empty(stack, previous, repo)
        "stack {stack} has sent its backups to {previous}, and the new repository {repo} has none of them";
    Warning repeats new_server_needs_files(path)
        "a new server needs {path}, which is not in the backup: list its folder in `x-snapshots.include`, or use `configs`";
    Warning repeats new_server_needs_label(name, key)
        "a new server must meet the constraint of service {name} on {key}";
    Warning repeats new_server_needs_login(reference)
        "image {reference} is not checked: a new server needs `orch login` to pull it";
    Warning repeats new_server_needs_network(name)
        "a new server needs the external network {name}: `orch network create`";
    Warning repeats new_server_needs_object(kind, name)
        "a new server needs the external {kind} {name}: `orch {kind} create`";
    Warning repeats new_server_needs_path(path)
        "a new server needs {path} before the restore: orch does not create it";
    Note repeats newer_snapshot(name)
        "for the newest saved data, use `orch snapshot restore --data-only {name}`";
    Warning once no_room_for_snapshot(earlier)
        "the disk is full, so the data is removed without a new snapshot; what stays is {earlier}";
    Warning repeats no_snapshot_of_down_stack(stack)
        "no snapshot of the volumes is taken: stack {stack} is down, so there is no version to return to";
    Warning repeats not_in_snapshot(source, why)
        "not in the snapshot: {source} ({why})";
    Note repeats not_reset(sources)
        "not in the snapshot, and so not reset: {sources}";
    Warning repeats only_lost_data_restored(names, all)
        "only the lost data is restored: settings, images and the data of {names} stay as they are; {all} takes everything back";
    Warning repeats only_removed_data_restored(names, all)
        "only the removed data is restored: the data of {names} stays as it is; {all} takes everything back";
    Warning repeats part_not_restored(volume)
        "volume {volume} of the snapshot is not restored: the stack does not write to it, or leaves it out";
    Warning repeats passphrase_kept_for_others(repository, stacks)
        "the former passphrase still opens {repository}, because other stacks use that repository: {stacks}; give them the new passphrase in the same way, and repeat this after their next backup; if they are gone, remove their backups with `orch snapshot rm --repo`, or use `restic key remove`";
    Warning repeats passphrase_unchanged(stack)
        "the passphrase is unchanged: stack {stack} already had that of the stack file";
    Warning once removed_data_removed(name)
        "snapshot {name} is removed for newer ones; it had the data of an earlier `down -v` or `rm -v`";
    Warning once replaced_data_removed(name)
        "snapshot {name} is removed for newer ones; it had the data that an earlier restore replaced";
    Warning repeats repository_damaged(damage)
        "{damage}";
    Warning repeats repository_unusable(why)
        "{why}";
    Warning repeats restore_keeps_folder(name, kept, named)
        "stack {name} keeps its folder {kept}; after `orch down`, a restore fills {named} of this stack file";
    Warning once rollback_without_snapshot(why)
        "the rollback has no snapshot: {why}";
    Warning once schedule_ends(stack)
        "the scheduled snapshots of stack {stack} end: its file has no `x-snapshots.schedule`";
    Warning repeats schedule_in_expiring_stack()
        "`x-snapshots.schedule` has no effect in a stack that expires, as that of `ci` or `--ttl`";
    Warning repeats scheduled_snapshot_failed(stack, error)
        "the last scheduled snapshot of {stack} has failed: {error}";
    Warning once secret_of_snapshot(key, why)
        "secret `{key}` has the content of the snapshot: {why}";
    Warning once secret_without_snapshot(stack, why)
        "stack {stack} gets the secret without its `before_up` snapshot: {why}";
    Warning repeats service_lacks_source(service)
        "service {service} gets no container, because it depends on a removed service; `orch up` brings both back";
    Warning once services_return_to_folder(folder, host)
        "the services of folder {folder} return to its files on {host}";
    Warning repeats settings_go_back(changes)
        "settings and images go back, too ({changes})";
    Warning repeats settings_go_back_with_data(changes, first, snapshot)
        "settings and images go back, too ({changes}); {first}`orch snapshot restore --data-only {snapshot}` restores only the data";
    Warning once snapshot_before_run(name)
        "this run uses a new version of the stack; snapshot {name} has the data from before it";
    Warning once snapshot_has_only_removed(why)
        "the snapshot has only the removed volumes: {why}";
    Warning once snapshot_lacks_hidden_folder(container, path)
        "the snapshot lacks what container {container} has written: its folder is no longer the one at {path}";
    Warning once snapshot_lacks_last_save(name, why)
        "snapshot {name} lacks what the servers have saved at their stop: {why}";
    Warning repeats snapshot_not_compared(error)
        "the snapshot here is not compared with a backup: {error}";
    Warning repeats snapshot_of_copy(name, taker)
        "snapshot {name} has the data of the copy {taker}";
    Note repeats snapshot_of_earlier_release(number, name)
        "for the data from before release {number}, use `orch snapshot restore {name}`";
    Note repeats snapshot_of_earlier_removal(name)
        "for the data of an earlier removal, use `orch snapshot restore {name}`";
    Warning repeats snapshot_of_other_copy(name, taker)
        "snapshot {name} has the data of stack {taker}; give the snapshot of each copy a name of its own";
    Warning once snapshot_replaced(snapshot, owner)
        "this replaces the snapshot {snapshot} of stack {owner}";
    Warning repeats snapshot_without_specification()
        "only the data is restored: the snapshot has no specification";
    Note once snapshots_still_have_data(stack, names)
        "snapshots still have data; `orch -p {stack} snapshot rm {names}` removes them";
    Warning repeats erasure_incomplete(stack)
        "stack {stack} still has containers or volumes, so its clients keep their access; `orch -p {stack} down -v --erase` erases all";
    Warning repeats erasure_waits_for_copies(stack, copies, first)
        "stack {stack} still has the copies {copies}, so its clients keep their access; erase each copy, as with `orch -p {first} --copy '' down -v --erase`, and then {stack} again";
    Warning repeats trash_of_earlier_project(stack, ids)
        "the trash keeps volumes that may be those of an earlier project with the name {stack}; `orch volume rm --erase {ids}` erases them";
    Note once stack_has_other_data(stack, places)
        "data of stack {stack} stays in {places}";
    Warning repeats undo_goes_on(stack)
        "an earlier `undo` of stack {stack} goes on; this one only waits for it";
    Warning once verification_still_ends(copy)
        "stack {copy} is still being removed";
    Warning repeats verified_without(name, keys)
        "service {name} is verified without {keys}";
    Warning repeats volume_not_in_snapshot(volume)
        "volume {volume} keeps its present data: the snapshot does not have it";
    Warning repeats volume_not_verified(volume)
        "volume {volume} is read, but no service starts on it";
    Warning repeats volume_of_other_stack_spared(name, owner, all)
        "volume {name} keeps its present data, which is that of stack {owner}; {all} takes it back, too";
    Warning once volume_unreadable(name)
        "{name} cannot be read, and so is in no new snapshot";
    Note repeats volumes_not_filled(from, volumes)
        "not filled from {from}: {volumes}; only the volumes that this command creates get data. `orch snapshot restore NAME` replaces the data of existing ones";
}
