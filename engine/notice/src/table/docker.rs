//! Differences from Docker, Compose and Swarm.

kinds! {
    Warning once anonymous_volume_imported(path, container, volume)
        "{path} of {container} is an anonymous volume: a new container starts with an empty one, unless the stack file mounts {volume} there";
    Warning once anonymous_volume_reused(name, paths)
        "service {name} reuses its former anonymous volume at {paths}; `up -V` starts with an empty one";
    Note once anonymous_volumes_kept(names)
        "the new {names} keeps its anonymous volumes; Compose gives it empty ones, as `up -V` does";
    Warning repeats build_option_without_effect(option)
        "the option {option} has no effect in orch";
    Warning repeats buildx_without_effect(verb)
        "`buildx {verb}` has no effect: orch has one builder, which every name stands for";
    Warning repeats cache_type_without_effect(option, kind, instead)
        "{option} type={kind} has no effect in orch: use {instead}";
    Note repeats completion_does_not_abort(awaited)
        "the stack keeps running when {awaited} completes; Compose stops it at the first exit";
    Warning repeats credential_spec_without_effect()
        "CredentialSpec has no effect: it is for Windows";
    Warning repeats dependency_missing(service, needed)
        "{service} is missing dependency {needed}";
    Note repeats dependency_volume_kept(names)
        "volume {names} of a dependency is kept; Compose removes it, and so does `docker volume rm`";
    Note once dependent_keeps_running(names)
        "{names} keeps running while its dependency is recreated; Compose restarts it";
    Note repeats dependent_kept(names)
        "{names} is kept; Compose removes it too, because it depends on a named service";
    Note once dependent_restarts(names)
        "{names} restarts with its dependency; Compose restarts only the services of the command";
    Note once earlier_volume_removed(names)
        "the anonymous volume {names} of an earlier container is removed too; Compose leaves it unused";
    Note repeats empty_service_does_not_wait(names)
        "service {names} has no replicas, and does not wait for its dependencies; Compose waits, and fails with them";
    Note repeats exit_without_restart_policy(id)
        "service {id} has exited with code 0 and has no restart policy; `restart: always` restarts it, as Swarm does";
    Note once former_network_removed(names)
        "network {names} is removed, although no active service of the file uses it; Compose leaves it";
    Note repeats invalid_file_ignored(error)
        "the command goes on despite an error in the stack file: {error}";
    Warning repeats ipam_option_without_effect(key)
        "the IPAM option {key} has no effect: orch chooses addresses itself";
    Warning repeats ipv6_range_without_effect(range)
        "the IPv6 range {range} has no effect: orch uses the whole subnet";
    Warning repeats isolation_without_effect()
        "Isolation has no effect: it is for Windows";
    Note repeats job_not_repeated(names)
        "{names} has completed its job, and does not run again; Compose starts it again";
    Note repeats latest_not_pulled(name)
        "{name} is already present locally; Compose pulls `latest` again";
    Warning repeats log_driver_without_effect(kind)
        "the log driver {kind} has no effect: orch keeps the output itself, and `orch logs` reads it";
    Warning repeats log_option_without_effect(option, why)
        "the log option {option} has no effect: {why}";
    Note repeats network_kept(names)
        "network {names} is kept until a `down` of all services; Compose removes it";
    Note once network_recreated(names)
        "network {names} has changed, and is recreated with its containers; Compose reconnects them";
    Note repeats no_active_service()
        "no service has an active profile; Compose fails with \"no service selected\"";
    Note repeats not_paused(names)
        "{names} is not paused, and is skipped; Compose fails";
    Note repeats nothing_to_wait_for()
        "no container of these services runs; orch's `wait` accepts that, Compose's fails";
    Note repeats object_created_later(kind, name)
        "{kind} {name} is not created before a container needs it; Compose creates it now";
    Note repeats one_off_kept(names)
        "{names} of `run` is kept, because its service is not named; Compose removes it";
    Note once orphan_removed_by_kill(names)
        "the orphan {names} is removed; Compose only kills it";
    Note once orphan_volumes_removed(names)
        "the orphan {names} is removed with its anonymous volumes; Compose leaves them unused";
    Note once orphans_removed(names)
        "{names} is removed too; Compose keeps orphans and containers of `run` without --remove-orphans";
    Note once proxies_recreate_service(names)
        "service {names} is recreated with other proxies; Compose keeps a container if only config.json has changed";
    Note repeats run_runs_steps(name)
        "`run` runs the pre_start steps of service {name}; Compose skips them";
    Note repeats run_without_health_check(name)
        "a container of `run` has no health check; Compose gives it that of service {name}";
    Warning repeats selinux_context_without_effect()
        "SELinuxContext has no effect: orch sets no SELinux labels";
    Note repeats short_container_name(name)
        "orch accepts the name {name}; Docker needs at least two characters";
    Warning repeats source_policy_ignored()
        "if this build has a policy for its sources, orch does not apply it";
    Note repeats start_still_waits(names)
        "{names} still waits, and starts when its dependencies are ready; Compose leaves it stopped";
    Note repeats stays_paused(names)
        "{names} stays paused until `unpause`; Compose fails to start a paused container";
    Note repeats takeover_planned()
        "`up` takes the project over from Docker Compose: it replaces its containers and networks";
    Warning repeats template_not_filled(name)
        "the template in {name} stays as it is: orch fills in only placeholders such as {{{{.Task.Slot}}}}";
    Warning repeats unknown_endpoint_option(key)
        "the endpoint option {key} has no effect: orch does not know it";
    Warning repeats unknown_field(name)
        "{name} has no effect: orch does not know this field";
    Warning repeats unknown_log_option(option)
        "the log option {option} has no effect: orch has `max-size`, `max-file`, `env` and `labels`";
    Note repeats volumes_filled_at_start(name, error)
        "the volumes of {name} get the image's files at its first start, not now as with Compose: {error}";
    Warning repeats wait_accepts_exit(name)
        "container {name} exited (0); orch's --wait accepts that, Compose's fails";
}
