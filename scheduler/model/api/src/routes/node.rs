//! The called node and its volumes.

use crate::node::docker::DockerSocket;
use crate::node::trash::TrashedVolume;
use crate::node::{
    ContainerEvent, DiskUse, EventQuery, Info, PruneRequest, Pruned, VolumeSummary, VolumeView as NodeVolume,
};
use crate::routes::query::{SupervisionQuery, VolumeImportQuery, VolumeRemovalQuery};
use crate::routes::route::{Json, Lines, Object, Query, Tar, Text};

routes! {
    /// The OpenAPI document.
    OPENAPI: GET "/v1/openapi.json", () => Object, Read, Free, CalledNode;
    /// Metrics of the node, its containers and the cluster, for Prometheus.
    METRICS: GET "/metrics", () => Text, Read, Closed, CalledNode;
    /// The node.
    INFO: GET "/v1/info", () => Info, Read, Closed, CalledNode;
    /// The limits that have no effect on the node, each with the reason.
    UNENFORCED: GET "/v1/unenforced", () => std::collections::BTreeMap<String, String>, Read, Closed, CalledNode;
    /// The published TCP ports that clients reach, although the node's firewall refuses them to its own programs.
    PORTS_PAST_FIREWALL: GET "/v1/ports-past-firewall", () => Vec<u16>, Read, Closed, CalledNode;
    /// Those of the given paths that do not exist on the node.
    MISSING_PATHS: POST "/v1/missing-paths", Json<Vec<String>> => Vec<String>, Admin, Closed, CalledNode;
    /// Those of the given paths that are missing on the node, or are empty folders.
    EMPTY_PATHS: GET "/v1/empty-paths", Query<crate::node::host_paths::PathsQuery> => Vec<String>, Admin, Closed, CalledNode;
    /// What the node has at each of the given paths.
    INSPECT_PATHS: POST "/v1/inspect-paths", Json<Vec<String>> => Vec<crate::node::host_paths::PathView>, Admin, Closed, CalledNode;
    /// Digests of the files that the node has at some paths.
    FILE_DIGESTS: POST "/v1/file-digests", Json<crate::node::host_paths::DigestQuery> => crate::node::host_paths::DigestsView, Admin, Closed, CalledNode;
    /// By task of a stack, the sources of bind mounts that are no longer what its running container has mounted.
    REPLACED_BINDS: GET "/v1/replaced-binds/{name}", () => std::collections::BTreeMap<String, Vec<String>>, Admin, Closed, CalledNode;
    /// Probes the tunnel from the node to the node with this ID. Returns why it fails; null if no fault is found.
    PROBE_TUNNEL: GET "/v1/tunnels/{id}", () => Option<String>, Admin, Closed, NamedNode;
    /// The checks of `system doctor` on the node.
    DOCTOR: GET "/v1/doctor", () => crate::node::HostChecks, Admin, Closed, CalledNode;
    /// The disk usage of the node.
    DISK_USE: GET "/v1/df", () => DiskUse, Read, Closed, NamedNode;
    /// Removes unused objects.
    PRUNE: POST "/v1/prune", Json<PruneRequest> => Pruned, Admin, Closed, NamedNode;
    /// Removes the stopped containers that match and belong to no stack; returns their IDs.
    PRUNE_CONTAINERS: POST "/v1/prune/containers", Json<crate::node::prune::PruneFilter> => Pruned, Deploy, Closed, CalledNode;
    /// Removes those of the named volumes that nothing needs.
    PRUNE_VOLUMES: POST "/v1/prune/volumes", Json<std::collections::BTreeSet<String>> => Pruned, Deploy, Closed, CalledNode;
    /// Whether Docker's clients are served, and where.
    DOCKER_SOCKET: GET "/v1/docker-socket", () => DockerSocket, Socket, Closed, CalledNode;
    /// Switches the socket for Docker's clients on or off.
    SWITCH_DOCKER_SOCKET: POST "/v1/docker-socket", Json<DockerSocket> => DockerSocket, Socket, Closed, CalledNode;
    /// The state of the socket for Docker's clients, and again after every change.
    WATCH_DOCKER_SOCKET: GET "/v1/docker-socket/watch", Query<SupervisionQuery> => Lines<DockerSocket>,
        Socket, Closed, CalledNode;
    /// The latest events of this node's containers.
    NODE_EVENTS: GET "/v1/node/events", Query<EventQuery> => Lines<ContainerEvent>, Read, Closed, NamedNode;
    /// The removed volumes that this node still has, and the last ones that it had no room for.
    NODE_TRASH: GET "/v1/node/trash", () => Vec<TrashedVolume>, Read, Closed, NamedNode;
    /// Erases the volumes with these IDs from the trash; returns those that it had.
    ERASE_FROM_TRASH: POST "/v1/node/trash/erase", Json<Vec<String>> => Vec<TrashedVolume>, Deploy, Closed, NamedNode;
    /// Makes a volume of the trash a volume again. One that has its name goes to the trash instead.
    BRING_BACK_VOLUME: POST "/v1/node/trash/{id}/restore", () => (), Deploy, Closed, NamedNode;
    /// Volumes on this node.
    NODE_VOLUMES: GET "/v1/node/volumes", () => Vec<NodeVolume>, Read, Closed, NamedNode;
    /// Creates a volume.
    CREATE_NODE_VOLUME: POST "/v1/node/volumes", Json<NodeVolume> => NodeVolume, Deploy, Closed, NamedNode;
    /// One volume.
    NODE_VOLUME: GET "/v1/node/volumes/{name}", () => NodeVolume, Read, Closed, NamedNode;
    /// Removes a volume with its content.
    REMOVE_NODE_VOLUME: DELETE "/v1/node/volumes/{name}", Query<VolumeRemovalQuery> => (), Deploy, Closed, NamedNode;
    /// The files of a volume.
    EXPORT_VOLUME: GET "/v1/node/volumes/{name}/archive", () => Tar, Deploy, Closed, NamedNode;
    /// Replaces the files of a volume.
    IMPORT_VOLUME: PUT "/v1/node/volumes/{name}/archive", Tar<VolumeImportQuery> => NodeVolume,
        Deploy, Closed, NamedNode;
    /// The bytes that each of the given folders takes on the node.
    FOLDER_SIZES: POST "/v1/node/folders/sizes", Json<Vec<String>> => std::collections::BTreeMap<String, u64>,
        Admin, Closed, NamedNode;
    /// The files of a folder.
    EXPORT_FOLDER: GET "/v1/node/folders/archive", Query<crate::node::host_paths::FolderQuery> => Tar, Admin, Closed, NamedNode;
    /// Fills a folder that is missing or empty.
    RECEIVE_FOLDER: PUT "/v1/node/folders/archive", Tar<crate::node::host_paths::FolderQuery> => (), Admin, Closed, NamedNode;
    /// Digest and size of a folder's files.
    FOLDER_SUMMARY: GET "/v1/node/folders/summary", Query<crate::node::host_paths::FolderQuery>
        => crate::node::host_paths::ReceivedFolder, Admin, Closed, NamedNode;
    /// Renames a folder that has moved to another node; returns its new path.
    SET_FOLDER_ASIDE: POST "/v1/node/folders/set-aside", Json<crate::node::host_paths::MovedFolder> => String,
        Admin, Closed, NamedNode;
    /// Digest and size of a volume's files.
    VOLUME_SUMMARY: GET "/v1/node/volumes/{name}/summary", () => VolumeSummary, Deploy, Closed, NamedNode;
}
