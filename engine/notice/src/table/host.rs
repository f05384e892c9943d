//! The host and its agent.

kinds! {
    Warning repeats cdi_conflict(error)
        "{error}";
    Warning repeats cdi_file_ignored(path, why)
        "the CDI file {path} is ignored: {why}";
    Warning repeats cdi_rdt_without_effect(path)
        "`intelRdt` of the CDI file {path} has no effect";
    Warning repeats data_directory_noexec(folder, why)
        "no container can run: {folder} {why}";
    Warning repeats kernel_lacks_filter(missing)
        "this kernel lacks {missing}: containers reach each other and serve published ports, but reach neither the host nor the internet, and do not see the addresses of clients";
    Warning repeats limit_without_effect(limit, why)
        "{limit} has no effect on this host: {why}";
    Warning repeats other_firewall(obstacle, remedy)
        "{obstacle}; to allow it: {remedy}";
    Warning repeats overlay_unusable(folder, why)
        "no container can be created: {folder} has overlay storage, and {why}";
    Warning repeats single_id_kept(folder)
        "{folder} was created without subordinate ids and keeps its single id; an empty data directory gets them";
    Warning repeats storage_by_copy(folder, why)
        "each container gets a copy of its image, which takes time and space, because of the file system of {folder}: {why}; a volume or a disk for that folder avoids it";
    Warning once subordinate_ids_unused(error)
        "subordinate ids are not used: {error}";
    Warning once user_cannot_write(service)
        "service {service} cannot write to your files: without root, your ID in `user` is another one on the host; add `userns_mode: keep-id`";
}
