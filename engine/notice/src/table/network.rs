//! Networks, ports and routes.

kinds! {
    Warning once address_of_silent_node(heir, address, host, owner)
        "{heir} gets the address {address}, to which the silent node {host} may still send the requests for {owner}; bring that node back, or remove it with `orch node rm --force {host}`";
    Warning repeats egress_awaits_up(name)
        "the changed `x-egress` of service {name} holds only when `up` recreates its containers";
    Warning repeats egress_for_new_containers(service)
        "the changed `x-egress` of service {service} holds only for new containers";
    Warning repeats egress_list_incomplete(container, error)
        "the list lacks container {container}: {error}";
    Warning repeats forwarded_connection_failed(port, error)
        "a connection to port {port} has failed: {error:#}";
    Warning repeats network_in_use(name, users)
        "network {name} is kept: it is still used by {users}";
    Warning repeats network_not_changed(name, change)
        "network {name} stays as it is ({change}); `orch up` recreates it with its containers";
    Warning once network_on_one_node(name)
        "network {name} connects only containers on the same node; `orch network create -d overlay` makes one for all nodes";
    Warning repeats network_option_without_effect(key, why)
        "the network option {key} has no effect: {why}";
    Warning repeats port_leads_to_service(port, service)
        "port {port} leads to service {service}, and not to this container";
    Warning repeats port_not_published(why)
        "{why}";
    Warning once port_passes_firewall(port, service, target)
        "port {port} of service {service} is open to the network: published ports bypass the host's firewall; `127.0.0.1:{port}:{target}` keeps it local";
    Warning once port_refuses_ipv6(service, address)
        "service {service} refuses the clients of its port on {address}: it needs a network with `enable_ipv6: true`, and in a cluster `mode: host`";
    Warning repeats proxy_outdated(hostname)
        "node {hostname} does not answer; if its host runs, it serves routes without their new restrictions until its agent is back";
    Warning repeats requests_missing(node, error)
        "the requests of {node} are missing: {error}";
    Warning repeats requests_not_erased(stack)
        "a node that is down or of an older version still has the latest requests of stack {stack}; newer ones push them out";
    Warning once restrictions_follow_route(host, path, service)
        "{host}{path} keeps its restrictions, now at service {service}";
    Warning repeats route_in_trouble(why)
        "{why}";
    Warning once route_not_returned(name, host, path)
        "service {name} does not get {host}{path} back: another service has it";
    Warning repeats routes_not_applied(hostname)
        "node {hostname} has not applied the new service routes yet";
    Warning once subnet_hides_route(subnet, network, route)
        "subnet {subnet} of network {network} lies within {route}, and hides the machines with its addresses";
}
