//! Access control: one table of every route of every server, checked before a request reaches its handler. A route that is not in it is
//! refused.
//!
//! The table applies to connections between hosts, not to the unix socket: a client that may open that is root in effect.

use orch_spec::role::Role;

/// Which clients may call a route from another host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// None: the route concerns only the host that it is called on.
    Socket,
    /// All, without a certificate: only for the request by which a new node joins.
    Everybody,
    /// Nodes, also with an expired certificate: the request that renews it, and the search for a manager that does.
    Renewal,
    /// Nodes, each for itself: its assignment and its reports are bound to the name in its certificate.
    Node,
    /// Managers.
    Manager,
    /// Clients with the role read or higher.
    Read,
    /// Clients with the role deploy or higher.
    Deploy,
    /// Clients with the role admin.
    Admin,
}

impl Access {
    /// Whether this role has access. Managers hold the whole state, so they may call everything.
    pub fn allows(self, role: Role) -> bool {
        match self {
            Self::Socket => false,
            Self::Everybody => true,
            Self::Renewal | Self::Node => role.is_node(),
            Self::Manager => role == Role::Manager,
            Self::Read => matches!(role, Role::Read | Role::Deploy | Role::Admin | Role::Manager),
            Self::Deploy => matches!(role, Role::Deploy | Role::Admin | Role::Manager),
            Self::Admin => matches!(role, Role::Admin | Role::Manager),
        }
    }

    /// What is required, for messages.
    pub fn needs(self) -> &'static str {
        match self {
            Self::Socket => "the unix socket of that host",
            Self::Everybody => "nothing",
            Self::Renewal | Self::Node => "a node's certificate",
            Self::Manager => "a manager's certificate",
            Self::Read => "a client certificate (read, deploy or admin)",
            Self::Deploy => "a client certificate with the role deploy or admin",
            Self::Admin => "a client certificate with the role admin",
        }
    }
}

/// A route and its access.
#[derive(Debug, Clone, Copy)]
pub struct Rule {
    /// The method.
    pub method: &'static str,
    /// The path with its parameters, as routers write it.
    pub path: &'static str,
    /// Its access.
    pub access: Access,
}

const fn rule(method: &'static str, path: &'static str, access: Access) -> Rule {
    Rule { method, path, access }
}

use Access::{Admin, Deploy, Everybody, Manager, Node, Read, Renewal, Socket};

/// The table.
pub const RULES: &[Rule] = &[
    // The cluster.
    rule("GET", "/v1/cluster", Read),
    rule("POST", "/v1/cluster/init", Socket),
    rule("POST", "/v1/cluster/join", Socket),
    rule("POST", "/v1/cluster/leave", Socket),
    rule("GET", "/v1/cluster/recover", Socket),
    rule("POST", "/v1/cluster/recover", Socket),
    rule("GET", "/v1/cluster/backup", Socket),
    rule("POST", "/v1/cluster/restore", Socket),
    rule("POST", "/v1/cluster/backups", Socket),
    rule("DELETE", "/v1/cluster/backups", Socket),
    rule("GET", "/v1/cluster/tokens", Admin),
    rule("POST", "/v1/cluster/tokens", Admin),
    rule("DELETE", "/v1/cluster/tokens", Admin),
    rule("GET", "/v1/cluster/clients", Admin),
    rule("POST", "/v1/cluster/clients", Admin),
    rule("DELETE", "/v1/cluster/clients/{name}", Admin),
    rule("POST", "/v1/cluster/authority", Admin),
    rule("DELETE", "/v1/cluster/authority", Admin),
    rule("POST", "/v1/cluster/certificate", Read),
    // Between nodes.
    rule("POST", "/v1/peer/admission", Everybody),
    rule("POST", "/v1/peer/certificate", Renewal),
    rule("POST", "/v1/peer/session", Node),
    rule("POST", "/v1/peer/heartbeat", Node),
    rule("POST", "/v1/peer/addresses/{name}", Node),
    rule("DELETE", "/v1/peer/addresses/{name}", Node),
    rule("POST", "/v1/peer/departure", Node),
    rule("GET", "/v1/peer/images", Node),
    rule("GET", "/v1/peer/images/{id}", Node),
    rule("GET", "/v1/peer/images/{id}/offer", Node),
    rule("GET", "/v1/peer/images/{id}/blobs/{digest}", Node),
    rule("POST", "/v1/peer/managers", Renewal),
    rule("DELETE", "/v1/peer/managers/{name}", Manager),
    rule("POST", "/v1/peer/readmission", Manager),
    rule("POST", "/v1/peer/position", Manager),
    rule("POST", "/v1/peer/raft", Manager),
    rule("POST", "/v1/peer/proposal", Manager),
    // Stacks and what they are made of.
    rule("GET", "/v1/stacks", Read),
    rule("GET", "/v1/stacks/{name}", Read),
    rule("GET", "/v1/stacks/{name}/watch", Read),
    rule("GET", "/v1/stacks/{name}/reachable", Read),
    rule("POST", "/v1/stacks/{name}/plan", Read),
    rule("POST", "/v1/stacks/{name}/apply", Deploy),
    rule("POST", "/v1/stacks/{name}/down", Deploy),
    rule("POST", "/v1/stacks/{name}/act", Deploy),
    rule("POST", "/v1/stacks/{name}/scale", Deploy),
    rule("POST", "/v1/stacks/{name}/run", Deploy),
    rule("GET", "/v1/tasks", Read),
    rule("GET", "/v1/tasks/{id}", Read),
    rule("POST", "/v1/tasks/{id}/desired", Deploy),
    rule("POST", "/v1/tasks/{id}/networks", Deploy),
    rule("DELETE", "/v1/tasks/{id}/networks/{name}", Deploy),
    rule("GET", "/v1/events", Read),
    rule("GET", "/v1/networks", Read),
    rule("POST", "/v1/networks", Deploy),
    rule("GET", "/v1/networks/{name}", Read),
    rule("DELETE", "/v1/networks/{name}", Deploy),
    rule("POST", "/v1/networks/{name}/addresses", Socket),
    rule("DELETE", "/v1/networks/{name}/addresses", Socket),
    rule("GET", "/v1/volumes", Read),
    rule("POST", "/v1/volumes", Deploy),
    rule("GET", "/v1/volumes/{name}", Read),
    rule("DELETE", "/v1/volumes/{name}", Deploy),
    rule("POST", "/v1/volumes/{name}/place", Deploy),
    rule("POST", "/v1/volumes/{name}/copy", Deploy),
    rule("GET", "/v1/secrets", Read),
    rule("POST", "/v1/secrets", Deploy),
    rule("GET", "/v1/secrets/{name}", Read),
    rule("POST", "/v1/secrets/{name}", Deploy),
    rule("DELETE", "/v1/secrets/{name}", Deploy),
    rule("GET", "/v1/configs", Read),
    rule("POST", "/v1/configs", Deploy),
    rule("GET", "/v1/configs/{name}", Read),
    rule("POST", "/v1/configs/{name}", Deploy),
    rule("DELETE", "/v1/configs/{name}", Deploy),
    rule("GET", "/v1/tasks/{id}/why", Read),
    rule("GET", "/v1/services", Read),
    rule("GET", "/v1/services/{id}", Read),
    rule("DELETE", "/v1/services/{id}", Deploy),
    rule("POST", "/v1/services/{id}/update", Deploy),
    rule("POST", "/v1/services/{id}/rollback", Deploy),
    rule("POST", "/v1/services/{id}/run", Deploy),
    rule("GET", "/v1/nodes", Read),
    rule("GET", "/v1/nodes/{id}", Read),
    rule("POST", "/v1/nodes/{id}", Admin),
    rule("DELETE", "/v1/nodes/{id}", Admin),
    rule("GET", "/v1/nodes/{id}/drain", Read),
    rule("GET", "/v1/cluster/rebalance", Read),
    rule("POST", "/v1/tasks/{id}/move", Admin),
    // One node: its containers, images and volumes. Remote clients reach it through a manager.
    rule("GET", "/v1/openapi.json", Read),
    rule("GET", "/metrics", Read),
    rule("GET", "/v1/info", Read),
    rule("GET", "/v1/df", Read),
    rule("GET", "/v1/docker-socket", Socket),
    rule("POST", "/v1/docker-socket", Socket),
    rule("GET", "/v1/docker-socket/watch", Socket),
    rule("POST", "/v1/prune", Admin),
    rule("GET", "/v1/containers", Read),
    rule("POST", "/v1/containers", Deploy),
    rule("POST", "/v1/containers/run", Deploy),
    rule("GET", "/v1/containers/{id}", Read),
    rule("DELETE", "/v1/containers/{id}", Deploy),
    rule("GET", "/v1/containers/{id}/inspect", Read),
    rule("POST", "/v1/containers/{id}/networks", Deploy),
    rule("DELETE", "/v1/containers/{id}/networks/{name}", Deploy),
    rule("POST", "/v1/containers/{id}/start", Deploy),
    rule("POST", "/v1/containers/{id}/stop", Deploy),
    rule("POST", "/v1/containers/{id}/restart", Deploy),
    rule("POST", "/v1/containers/{id}/kill", Deploy),
    rule("POST", "/v1/containers/{id}/pause", Deploy),
    rule("POST", "/v1/containers/{id}/unpause", Deploy),
    rule("POST", "/v1/containers/{id}/wait", Read),
    rule("POST", "/v1/containers/{id}/attach", Deploy),
    rule("POST", "/v1/containers/{id}/exec", Deploy),
    rule("GET", "/v1/containers/{id}/changes", Read),
    rule("GET", "/v1/containers/{id}/export", Deploy),
    rule("POST", "/v1/containers/{id}/commit", Deploy),
    rule("POST", "/v1/containers/{id}/update", Deploy),
    rule("GET", "/v1/containers/{id}/logs", Read),
    rule("GET", "/v1/containers/{id}/stats", Read),
    rule("GET", "/v1/containers/{id}/top", Read),
    rule("GET", "/v1/containers/{id}/archive", Deploy),
    rule("PUT", "/v1/containers/{id}/archive", Deploy),
    rule("GET", "/v1/containers/{id}/archive/directory", Read),
    rule("GET", "/v1/containers/{id}/archive/stat", Read),
    rule("GET", "/v1/images", Read),
    rule("GET", "/v1/image", Read),
    rule("DELETE", "/v1/image", Deploy),
    rule("GET", "/v1/image/files", Deploy),
    rule("POST", "/v1/image/tag", Deploy),
    rule("GET", "/v1/image/history", Read),
    rule("GET", "/v1/images/resolve", Read),
    rule("GET", "/v1/images/offer", Deploy),
    rule("POST", "/v1/images/offer", Deploy),
    rule("GET", "/v1/images/blobs/{digest}", Deploy),
    rule("PUT", "/v1/images/blobs/{digest}", Deploy),
    rule("POST", "/v1/images/pull", Deploy),
    rule("POST", "/v1/images/push", Deploy),
    rule("POST", "/v1/build", Deploy),
    rule("POST", "/v1/build/archives", Deploy),
    rule("POST", "/v1/build/contexts", Deploy),
    rule("PUT", "/v1/build/contexts/{id}", Deploy),
    rule("POST", "/v1/images/outdated", Deploy),
    rule("POST", "/v1/registry/login", Deploy),
    rule("POST", "/v1/registry/search", Deploy),
    rule("POST", "/v1/registry/tags", Deploy),
    rule("POST", "/v1/registry/manifest", Deploy),
    rule("POST", "/v1/images/import", Deploy),
    rule("POST", "/v1/images/load", Deploy),
    rule("GET", "/v1/images/save", Deploy),
    rule("GET", "/v1/node/events", Read),
    rule("GET", "/v1/node/volumes", Read),
    rule("POST", "/v1/node/volumes", Deploy),
    rule("GET", "/v1/node/volumes/{name}", Read),
    rule("DELETE", "/v1/node/volumes/{name}", Deploy),
    rule("GET", "/v1/node/volumes/{name}/archive", Deploy),
    rule("PUT", "/v1/node/volumes/{name}/archive", Deploy),
    rule("GET", "/v1/node/volumes/{name}/summary", Deploy),
];

/// The access of a route; `None` = it is not in the table.
pub fn of(method: &str, path: &str) -> Option<Access> {
    // Routers answer HEAD like GET.
    let method = if method == "HEAD" { "GET" } else { method };
    RULES.iter().find(|rule| rule.method == method && rule.path == path).map(|rule| rule.access)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn route_is_listed_once_and_an_unlisted_one_is_refused() {
        for (place, one) in RULES.iter().enumerate() {
            assert!(
                !RULES[..place].iter().any(|other| (other.method, other.path) == (one.method, one.path)),
                "{} {} is listed twice",
                one.method,
                one.path
            );
        }
        assert_eq!(of("GET", "/v1/unheard-of"), None);
        assert_eq!(of("DELETE", "/v1/stacks"), None);
        assert_eq!(of("HEAD", "/v1/stacks"), Some(Access::Read));
    }

    #[test]
    fn worker_may_only_call_routes_between_nodes() {
        for rule in RULES.iter().filter(|rule| rule.access.allows(Role::Worker)) {
            assert!(rule.path.starts_with("/v1/peer/"), "{} {}", rule.method, rule.path);
        }
        assert!(!of("POST", "/v1/peer/raft").unwrap().allows(Role::Worker));
        assert!(!of("POST", "/v1/peer/proposal").unwrap().allows(Role::Worker));
    }

    #[test]
    fn read_role_cannot_write_and_deploy_role_cannot_add_members() {
        // The last one renews the caller's own certificate.
        let changes = ["plan", "wait", "/v1/cluster/certificate"];
        for rule in RULES.iter().filter(|rule| rule.access == Access::Read && rule.method != "GET") {
            assert!(changes.iter().any(|end| rule.path.ends_with(end)), "{} {}", rule.method, rule.path);
        }
        for rule in RULES.iter().filter(|rule| rule.access == Access::Deploy) {
            assert!(!rule.path.starts_with("/v1/cluster"), "{} {}", rule.method, rule.path);
        }
    }
}
