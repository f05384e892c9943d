//! Services, containers and releases.

kinds! {
    Warning once consequence(consequence)
        "{consequence}";
    Warning repeats container_left(container, error)
        "container {container} may not have been removed: {error}";
    Warning repeats container_waits(container, what)
        "{container} waits for {what}";
    Warning repeats containers_on_down_node(host)
        "node {host} is down: its containers may keep running as they are until it returns";
    Warning once content_awaits_start(name, stack)
        "service {name} of stack {stack} has ended, and gets the new content with its next start";
    Warning once content_not_renewed(stack, name, refusal)
        "service {stack}_{name} keeps the former content: {refusal}";
    Warning once copy_holds_work(stack, work, hints)
        "stack {stack} is a copy, so it {work}{hints}";
    Warning once crash_during_command(name, times, code)
        "container {name} has crashed{times}{code} while the command ran";
    Warning repeats edit_not_applied(service, parts)
        "service {service} keeps its former {parts}; `orch up` applies the change";
    Warning repeats ended_tool_not_started(name)
        "service {name} has a profile and has ended; it runs again only if you name it";
    Note repeats exit_explained(explanation)
        "{explanation}";
    Warning repeats exited_one_offs(containers)
        "orphan containers of `run` that have exited: {containers}; --remove-orphans removes them";
    Warning once failed_tool_not_started(name)
        "service {name} had failed or was interrupted, and is not started; `orch start {name}` runs it";
    Warning repeats folder_on_unsuitable_node(service, path, node, missed, result)
        "service {service}: folder {path} is on {node}, which {missed}, so its tasks {result}; run `orch down {service}`, copy the folder to the same path of the new node, and run `orch up` again";
    Warning repeats former_version_runs(name)
        "service {name} runs its former version, because its update has failed; `orch up` tries that again";
    Note once further_service_rollback(id, version)
        "another `orch service rollback {id}` goes on to {version}";
    Warning repeats job_not_run_by_up(job)
        "`up` does not run job {job}; `orch run {job}` does";
    Warning once job_runs_in_former_version(name)
        "job {name} runs again, in its former version";
    Warning once killed_after_grace_period(noun, names)
        "{noun} {names} did not stop in time, and got SIGKILL: raise `stop_grace_period`, or add `init: true` if the program ignores SIGTERM";
    Warning repeats log_driver_awaits_upgrade(name)
        "the log driver of service {name} has no effect until all managers are upgraded";
    Warning repeats many_problems(count, subjects)
        "{count} problems, with {subjects}; see `orch status`";
    Warning repeats no_container_to_start(service)
        "service \"{service}\" has no container to start; `orch up -d {service}` creates one";
    Warning once no_restart_policy(name)
        "service {name} has no restart policy: after exit code 0 it stays stopped, unlike in Swarm; `restart: always` changes that";
    Warning repeats no_suitable_node(service, wish, result)
        "service {service}: no other node {wish} has room, so its tasks {result}";
    Warning once nothing_rolled_back()
        "nothing is rolled back; `orch release ls` shows the releases, `orch events` the reason";
    Note repeats nothing_to_remove(stack)
        "nothing to remove for stack {stack}";
    Warning once object_needed_by_down_stack(stack, kind, name)
        "stack {stack} is down, and its next `up` needs {kind} {name}";
    Warning repeats one_problem(problem, step)
        "{problem}; next: `{step}`";
    Warning repeats optional_dependency_failed(name, container, why)
        "optional dependency \"{name}\" failed to start: container {container} {why}";
    Warning repeats optional_dependency_undefined(service, needed)
        "service {service}: the stack does not define its optional dependency {needed}";
    Warning repeats orphans(list)
        "orphaned containers, whose services are no longer in the file: {list}; --remove-orphans removes them";
    Warning repeats orphans_kept(list)
        "orphaned services, which are no longer in the file, are kept: {list}; --remove-orphans removes them";
    Warning once other_image_on_data(name)
        "service {name} starts on its data with another image than before `down`";
    Warning once policy_kept(service, what)
        "service {service} {what}";
    Warning once ports_not_rolled_back(name, refusal)
        "service {name} keeps its present ports: {refusal}";
    Note repeats profile_off(list)
        "the profile of {list} is off; `--profile '*'` includes all services";
    Warning repeats provider_skipped(name)
        "service {name} is skipped: orch does not support providers";
    Warning repeats removal_from_other_file(stack, files)
        "stack {stack} was last applied from {files}; is this another stack with the same name?";
    Warning once removed_secret_returns(service, name)
        "service {service} gets the former content of secret {name}, which does not exist now; the next `up` needs `orch secret create {name} FILE`";
    Note repeats rollback_goes_further(number)
        "`orch rollback {number}` goes further back";
    Warning repeats rollback_lacks_renewed_volumes()
        "a rollback does not bring back the anonymous volumes that -V replaces; `undo` after `--snapshot` does";
    Warning once rollback_refused(refusal)
        "no rollback: {refusal}";
    Warning once rolled_back_image_deployed(name, number)
        "service {name} gets the image of release {number} again, which was rolled back";
    Warning repeats rolled_back_image_not_deployed(name, image)
        "service {name} keeps its image: {image} means one that was rolled back; --force-recreate deploys it";
    Warning repeats rolled_back_image_not_written(name, image, number)
        "service {name} keeps its image: {image} means that of release {number}, which was taken back; --force deploys it";
    Warning once routes_not_written(name)
        "service {name} had `x-ingress` before its removal; `orch up` sets it again";
    Warning repeats scheduled_job_not_run(name)
        "service {name} runs on its schedule, so no run begins now: wait for none (--detach), or use `orch job run`";
    Warning once secret_emptied(key, why)
        "secret `{key}` loses its content: {why}";
    Warning once secret_not_rolled_back(service, name)
        "service {service} keeps the present content of secret {name}";
    Warning repeats secrets_not_compared()
        "the contents of secrets are not compared for the role `read`";
    Warning repeats service_without_container(name)
        "service {name} has no container";
    Warning once stack_from_other_file(stack, files)
        "stack {stack} was last applied from {files}; `up --copy auto` gives each checkout a stack of its own, and `-p NAME` each project";
    Warning once stack_left_behind(stack, error)
        "stack {stack} is left to remove itself: {error:#}";
    Warning once stack_removed_meanwhile(stack)
        "stack {stack} was removed meanwhile; a later one of that name, and kept volumes, stay";
    Warning once stack_renamed(stack, former)
        "stack {stack} is new, and starts with empty volumes; the data of this folder is in stack {former}, which `name: {former}` selects";
    Warning repeats stack_still_expires(stack)
        "stack {stack} still expires as `--ttl` or `ci` has set, and is then removed with its volumes";
    Warning repeats stand_in_offline(why)
        "the copy has no network: {why}";
    Note repeats stand_in_used(name, obstacle)
        "{name} {obstacle}, so this is a copy of it; only changes to volumes and bind mounts stay";
    Warning once start_held_up(cause)
        "{cause}";
    Note repeats steps_skipped(name)
        "--no-deps also skips the pre_start steps of {name}";
    Note repeats superseded_release_skipped(number)
        "release {number} was superseded before it was ready, so only `orch rollback {number}` returns to it";
    Warning once trouble_during_command(cause)
        "{cause}";
    Warning once update_tried_again(name, why)
        "the last update of service {name} was rolled back ({why}); it is updated again now";
    Warning repeats variables_of_other_service(prefix, first, other)
        "the variables {prefix}_* are those of service {first}, not of {other}";
    Warning repeats version_kept(name, why)
        "service {name} keeps its version: the stack file {why}";
    Warning repeats volume_on_unsuitable_node(service, volume, node, missed, result)
        "service {service}: volume {volume} is on {node}, which {missed}, so its tasks {result}; `orch volume mv {volume} NODE` moves it";
}
