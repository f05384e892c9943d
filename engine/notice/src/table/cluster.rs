//! Nodes and clusters.

kinds! {
    Warning once addresses_maybe_held(error)
        "containers that are gone may still hold addresses: {error}";
    Warning repeats clock_differs(apart, side)
        "this host's clock is {apart} {side} the cluster's; certificates tolerate 90 minutes";
    Warning repeats cluster_port_closed(name, port)
        "{name} cannot reach TCP port {port}";
    Warning once drain_leaves_container(container, effect)
        "{container} {effect}";
    Note once effect_of_restore(effect)
        "{effect}";
    Warning once encryption_awaits_node(node)
        "node {node} is down, and follows when it is back; containers that still run there are cut off until then";
    Note once former_node_listed(node, id)
        "a former {node} is still listed; `orch node rm {id}` removes it";
    Note repeats leader_unreachable(index)
        "the leader of the cluster is unreachable; this is the last state known to the manager (index {index}) and may be outdated";
    Warning repeats no_manager_at_address(address, error)
        "no manager of the cluster answers at {address}: {error}";
    Warning once no_systemd(host)
        "{host} has no systemd, so a boot does not start `orch agent`; add it to its init system";
    Note once no_wireguard()
        "this kernel has no WireGuard, so traffic between containers is not encrypted; see `orch cluster encryption`";
    Note once node_behind_nat(host)
        "{host} is behind NAT; the cluster uses private addresses until a host from outside its network joins";
    Warning repeats node_does_not_answer(name, why)
        "node {name} does not answer: {why}";
    Warning repeats node_keeps_address(present)
        "the node stays at {present}: only a new cluster takes an interface as its address";
    Warning repeats node_keeps_port(port)
        "the node keeps its port {port}: only a new node takes another";
    Warning repeats nodes_outdated(nodes)
        "nodes with an older orch than others: {nodes}; `orch cluster info` shows what waits for their upgrade";
    Warning repeats overlay_fault(node, to, why)
        "overlay traffic from {node} to {to}: {why}";
    Warning repeats own_address_given(address)
        "{address} is this node's own address";
    Warning repeats port_not_published_on_node(node, why)
        "{node} does not publish a port of the cluster: {why}";
    Note once public_addresses_used()
        "a host is outside the cluster's private network, so the nodes move to their public addresses";
    Warning once public_traffic_unencrypted()
        "this address is public, and containers' traffic between nodes is not encrypted: the kernel has no WireGuard; `orch cluster encryption on` encrypts it in user space";
    Warning repeats replicas_on_one_node(service, stack, node)
        "all replicas of service {service} of stack {stack} are on node {node}; `orch cluster rebalance` spreads them";
    Warning once restored_stack_does_not_expire(stack)
        "stack {stack} no longer has a time to live; `orch -p {stack} down -v` removes it";
    Warning once restored_volume_empty(name)
        "volume {name} starts empty";
    Warning once restored_volume_without_data(volume)
        "this host has no data of volume {volume}: `orch volume ls` names the ways out";
    Note repeats signature_not_checked()
        "without --key, the signature of the release is not checked";
    Warning once snapshot_gone_with_cluster(stack, name)
        "snapshot {stack}/{name} is gone with the cluster: it had only settings";
    Warning once snapshots_lose_settings()
        "snapshots keep the data of their volumes, but lose the settings of their stacks";
    Warning repeats tasks_fail_on_node(service, node)
        "tasks of {service} keep failing on {node}; other nodes are preferred";
    Warning repeats tunnel_closed(from, to, why)
        "containers of {from} do not reach {to}: {why}";
    Warning once work_held_after_restore(why)
        "{why}";
}
