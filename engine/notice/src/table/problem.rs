//! What needs a person now.

kinds! {
    Problem repeats agent_not_back(node)
        "the agent of node {node} is not back from its restart, and its replicas wait for it"
        => "orch node ls";
    Problem repeats auto_update_failed(service, stack, why)
        "service {service} of stack {stack} could not be updated automatically: {why}"
        => "orch -p {stack} why {service}";
    Problem repeats backup_late(why, stack)
        "{why}"
        => "orch -p {stack} snapshot ls";
    Problem repeats backup_not_verified(why, stack)
        "{why}"
        => "orch -p {stack} snapshot verify";
    Problem repeats backups_lack_client(why, stack, files)
        "{why}"
        => "orch -p {stack} -f {files} up -d";
    Problem repeats certificate_expired(host, error)
        "the certificate of {host} has expired{error}"
        => "orch ingress ls";
    Problem repeats certificate_expires(host, time, error)
        "the certificate of {host} expires at {time}{error}"
        => "orch ingress ls";
    Problem repeats certificate_missing(host, error)
        "{host} has no certificate{error}"
        => "orch ingress ls";
    Problem repeats certificate_unusable(host, error)
        "the certificate of {host} cannot be used{error}"
        => "orch ingress ls";
    Problem repeats cluster_backup_failed(node, why)
        "{node} cannot write the backup of the cluster's state: {why}"
        => "orch cluster backup";
    Problem repeats consequence_unconfirmed(stack, consequences)
        "stack {stack}: {consequences}"
        => "orch -p {stack} status --confirm";
    Problem repeats content_outdated(user, kind, name)
        "{user} the present content of {kind} {name}"
        => "orch {kind} update {name} FILE";
    Problem repeats crash_loop(service, stack, cause)
        "service {service} of stack {stack} keeps failing: {cause}"
        => "orch -p {stack} why {service}";
    Problem repeats disk_low(folder, node, rest, nodes)
        "the disk of {folder} on node {node} is low on space: {rest}"
        => "orch system prune --all{nodes}";
    Problem repeats disk_low_and_needed(folder, node, rest)
        "the disk of {folder} on node {node} is low on space: {rest}"
        => "orch system df";
    Problem repeats few_managers_up(up, all)
        "only {up} of {all} managers are up: if another one fails, nothing can be changed or replaced"
        => "orch cluster info";
    Problem repeats mtu_too_small(network, needed, node, mtu)
        "network {network} has IPv6, which needs an MTU of {needed}, but node {node} gives it only {mtu}"
        => "orch cluster encryption";
    Problem repeats new_server_errors(service, stack, host, cause)
        "service {service} of stack {stack} answers requests for {host} with server errors (5xx) that the former release did not have{cause}"
        => "orch -p {stack} why {service}";
    Problem repeats no_backup_yet(why, stack)
        "{why}"
        => "orch -p {stack} snapshot push $(orch -p {stack} snapshot create)";
    Problem repeats no_leader()
        "the managers have no leader: containers keep running, but nothing can be changed or replaced"
        => "orch cluster info";
    Problem repeats node_cannot_store(node, why)
        "node {node} cannot store anything: {why}"
        => "orch system doctor";
    Problem repeats node_down(node)
        "node {node} is down"
        => "orch node ls";
    Problem repeats node_down_with_replicas(node, services, first)
        "node {node} is down, and replicas of {services} wait for it"
        => "orch why {first}";
    Problem repeats notification_held(why, name)
        "{why}"
        => "orch notify test {name}";
    Problem repeats one_shot_failed(service, stack, cause)
        "service {service} of stack {stack} has failed: {cause}"
        => "orch -p {stack} why {service}";
    Problem repeats out_of_memory(service, stack, container)
        "service {service} of stack {stack} runs out of memory: the kernel has killed a process of {container}"
        => "orch -p {stack} why {service}";
    Problem repeats paths_broken(node, paths)
        "node {node} loses {paths}"
        => "orch system doctor";
    Problem repeats release_failed(release, stack, why)
        "release {release} of stack {stack} has failed: {why}"
        => "orch -p {stack} rollback";
    Problem repeats release_failed_with_snapshot(release, stack, why)
        "release {release} of stack {stack} has failed: {why}; `orch -p {stack} undo` returns to the data from before it, too"
        => "orch -p {stack} rollback";
    Problem repeats release_rolled_back(release, stack, why)
        "release {release} of stack {stack} has failed: {why}; it is rolled back"
        => "orch -p {stack} release ls";
    Problem repeats release_stuck(release, stack, why, service)
        "release {release} of stack {stack} has failed: {why}"
        => "orch -p {stack} why {service}";
    Problem repeats replica_unusable(why, volume)
        "{why}"
        => "orch volume inspect {volume}";
    Problem repeats replicas_missing(service, stack, ready, wanted, cause)
        "service {service} of stack {stack} has {ready} of {wanted} replicas ready: {cause}"
        => "orch -p {stack} why {service}";
    Problem repeats run_failed(run, job, stack, why)
        "run {run} of job {job} of stack {stack} has failed: {why}"
        => "orch -p {stack} why {job}";
    Problem repeats run_stuck(run, job, stack, why)
        "run {run} of job {job} of stack {stack} does not end: {why}"
        => "orch -p {stack} why {job}";
    Problem repeats server_errors(service, stack, percent, host, cause)
        "service {service} of stack {stack} answers {percent} % of the requests for {host} with server errors (5xx){cause}"
        => "orch -p {stack} why {service}";
    Problem repeats service_unreachable(service, stack, cause)
        "service {service} of stack {stack} cannot be reached: {cause}"
        => "orch -p {stack} why {service}";
    Problem repeats stack_held(why, stack, files)
        "{why}"
        => "orch -p {stack} -f {files} up -d";
    Problem repeats tunnel_broken(from, to, why)
        "containers on {from} do not reach those on {to}: {why}"
        => "orch node ls";
    Problem repeats two_managers()
        "the cluster needs both of its 2 managers: if one fails, nothing can be changed or replaced"
        => "orch node add --help";
    Problem repeats two_managers_and_worker(worker)
        "the cluster needs both of its 2 managers: if one fails, nothing can be changed or replaced"
        => "orch node promote {worker}";
}
