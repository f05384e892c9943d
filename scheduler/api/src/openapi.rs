//! The OpenAPI 3.1 document of the API, made from the types that requests and answers really are; every node serves it at
//! `GET /v1/openapi.json`.
//!
//! The protocol between nodes (`/v1/peer/…`) is not in it: it is internal and changes with the version.

use std::collections::BTreeMap;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use crate::access::{RULES, Rule};
use crate::backup::{BackupSchedule, BackupsView, Restored};
use crate::build::{ArchiveAnswer, BuildEvent, BuildRequest, ContextAnswer, ContextOffer};
use crate::cluster::{
    CertificateAnswer, CertificateRequest, ClientCertificate, ClientRequest, ClientView, ClusterView, InitRequest,
    JoinRequest, Joined, LeaveRequest, TokenRequest, TokenText, TokenView,
};
use crate::control::{
    ActRequest, AddressRequest, AddressResponse, ApplyRequest, ApplyResponse, DesiredRequest, DownRequest, Event,
    IndexResponse, NetworkConnect, NetworkCreate, NetworkView, NodeView, Reachability, RunRequest, RunResponse,
    ScaleRequest, ServiceView, StackChange, StackSummary, StackView, TaskView, VolumeCreate, VolumeView,
};
use crate::docker::DockerSocket;
use crate::error::ErrorBody;
use crate::image::{ImageOffer, NamedImage, Offered};
use crate::job::JobRunResponse;
use crate::node::{
    AttachRequest, CommitRequest, ContainerEvent, ContainerRequest, ContainerUpdate, ContainerView, Created, DiskUse,
    ExecRequest, ImageView, Info, LogLine, PathChange, PathView, PruneRequest, Pruned, Stats, StopRequest, Top,
    VolumeSummary, VolumeView as NodeVolume,
};
use crate::object::{ObjectCreate, ObjectUpdate, ObjectView};
use crate::placement::{DrainedTaskView, TaskMoveRequest, TaskMoveView, VolumeCopy, VolumePlacement};
use crate::quorum::{RecoveryRequest, RecoveryView};
use crate::registry::{
    FoundRepository, LoginRequest, LoginResponse, LookupRequest, OutdatedRequest, PullRequest, PushRequest,
    RemoteManifest, SearchRequest, TagState, TransferEvent,
};
use crate::service::{NodeUpdate, ServiceDetail, ServiceUpdate, TaskExplanation};

/// A part of the stack model: what `orch config --format json` prints is made from it. It follows the Compose specification and has no
/// schema here.
#[derive(JsonSchema)]
#[schemars(transparent)]
pub struct Model(#[allow(dead_code, reason = "stands for a shape only")] Map<String, Value>);

/// Makes the schema of a type, with its parts beside it.
type Shape = fn(&mut SchemaGenerator) -> Schema;

fn shape<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}

/// What a body is.
#[derive(Clone, Copy)]
enum Content {
    /// One JSON value.
    Json(Shape),
    /// A JSON value a line, until there are no more or the client disconnects.
    Lines(Shape),
    /// Text.
    Text,
    /// A tar archive.
    Tar,
    /// Bytes, compressed if `content-encoding` is `zstd`.
    Blob,
    /// The connection becomes a stream of frames: `Upgrade: orch-stream`; see [`crate::stream`].
    Frames,
    /// Nothing.
    Nothing,
}

use Content::{Blob, Frames, Json, Lines, Nothing, Tar, Text};

/// What one route does.
struct Operation {
    method: &'static str,
    path: &'static str,
    /// One sentence.
    about: &'static str,
    /// Query parameters with what they are.
    query: &'static [(&'static str, &'static str)],
    takes: Content,
    gives: Content,
}

const fn get(path: &'static str, about: &'static str, gives: Content) -> Operation {
    Operation { method: "GET", path, about, query: &[], takes: Nothing, gives }
}

const fn post(path: &'static str, about: &'static str, takes: Content, gives: Content) -> Operation {
    Operation { method: "POST", path, about, query: &[], takes, gives }
}

const fn delete(path: &'static str, about: &'static str, gives: Content) -> Operation {
    Operation { method: "DELETE", path, about, query: &[], takes: Nothing, gives }
}

const fn with(operation: Operation, query: &'static [(&'static str, &'static str)]) -> Operation {
    Operation { query, ..operation }
}

const NODE: (&str, &str) = ("node", "id or host name of another node, to which a manager relays the request");
const IMAGE: (&str, &str) = ("name", "name, id, or the beginning of an id");

/// The cluster itself.
const CLUSTER: &[Operation] = &[
    get("/v1/cluster", "The cluster as this node knows it.", Json(shape::<ClusterView>)),
    post(
        "/v1/cluster/init",
        "Initializes a cluster with this host as its first manager.",
        Json(shape::<InitRequest>),
        Json(shape::<ClusterView>),
    ),
    post(
        "/v1/cluster/join",
        "Joins the cluster that the token belongs to.",
        Json(shape::<JoinRequest>),
        Json(shape::<Joined>),
    ),
    post("/v1/cluster/leave", "Leaves the cluster.", Json(shape::<LeaveRequest>), Nothing),
    get("/v1/cluster/recover", "What a recovery on this manager would lose.", Json(shape::<RecoveryView>)),
    post(
        "/v1/cluster/recover",
        "Makes this manager the only voter after the majority is lost.",
        Json(shape::<RecoveryRequest>),
        Nothing,
    ),
    get("/v1/cluster/backup", "The whole state of the control plane, with all secrets, for `restore`.", Blob),
    with(
        post(
            "/v1/cluster/restore",
            "Starts this host with the state of a backup; its agent restarts.",
            Blob,
            Json(shape::<Restored>),
        ),
        &[
            ("advertise", "where other nodes reach this one, `address` or `address:port`"),
            ("listen", "where it listens, `address:port`"),
            ("force", "`true` replaces the cluster or the stacks of this host"),
            ("volumes", "names of the volumes on this host, separated by commas"),
        ],
    ),
    post(
        "/v1/cluster/backups",
        "Writes a backup on this manager, and has the managers write further ones at an interval.",
        Json(shape::<BackupSchedule>),
        Json(shape::<BackupsView>),
    ),
    delete("/v1/cluster/backups", "Ends the backups at an interval.", Nothing),
    get("/v1/cluster/tokens", "Join tokens, without their secrets.", Json(shape::<Vec<TokenView>>)),
    post("/v1/cluster/tokens", "Creates a join token.", Json(shape::<TokenRequest>), Json(shape::<TokenText>)),
    with(
        delete("/v1/cluster/tokens", "Revokes the join tokens of a role.", Nothing),
        &[("role", "`worker` or `manager`")],
    ),
    get("/v1/cluster/clients", "Issued client certificates.", Json(shape::<Vec<ClientView>>)),
    post(
        "/v1/cluster/clients",
        "Issues a client certificate.",
        Json(shape::<ClientRequest>),
        Json(shape::<ClientCertificate>),
    ),
    delete("/v1/cluster/clients/{name}", "Revokes a client's certificates.", Nothing),
    post(
        "/v1/cluster/authority",
        "Replaces the certificate authority; continues a replacement that is under way.",
        Nothing,
        Nothing,
    ),
    delete("/v1/cluster/authority", "Drops the former authority, also when nodes or clients depend on it.", Nothing),
    post(
        "/v1/cluster/certificate",
        "Renews the caller's own client certificate after a replacement of the authority.",
        Json(shape::<CertificateRequest>),
        Json(shape::<CertificateAnswer>),
    ),
];

/// Stacks, and what they are made of.
const STACKS: &[Operation] = &[
    get("/v1/stacks", "All stacks.", Json(shape::<Vec<StackSummary>>)),
    get("/v1/stacks/{name}", "A stack with its services, tasks, networks and volumes.", Json(shape::<StackView>)),
    get("/v1/stacks/{name}/watch", "A stack as it is, then each change of it.", Lines(shape::<StackChange>)),
    get(
        "/v1/stacks/{name}/reachable",
        "Waits, for seconds at most, until every node routes traffic to the present tasks of a stack.",
        Json(shape::<Reachability>),
    ),
    post(
        "/v1/stacks/{name}/plan",
        "Returns the plan of `apply` without applying it.",
        Json(shape::<ApplyRequest>),
        Json(shape::<ApplyResponse>),
    ),
    post(
        "/v1/stacks/{name}/apply",
        "Applies a stack file (`orch up`).",
        Json(shape::<ApplyRequest>),
        Json(shape::<ApplyResponse>),
    ),
    post("/v1/stacks/{name}/down", "Removes the stack.", Json(shape::<DownRequest>), Json(shape::<ApplyResponse>)),
    post(
        "/v1/stacks/{name}/act",
        "Starts, stops, restarts, pauses, kills or removes tasks of a stack.",
        Json(shape::<ActRequest>),
        Json(shape::<ApplyResponse>),
    ),
    post(
        "/v1/stacks/{name}/scale",
        "Sets numbers of replicas.",
        Json(shape::<ScaleRequest>),
        Json(shape::<ApplyResponse>),
    ),
    post(
        "/v1/stacks/{name}/run",
        "Creates a one-off task of a service.",
        Json(shape::<RunRequest>),
        Json(shape::<RunResponse>),
    ),
    with(
        get("/v1/tasks", "Tasks.", Json(shape::<Vec<TaskView>>)),
        &[("stack", "only of this stack"), ("service", "only of this service"), ("node", "only on this node")],
    ),
    get("/v1/tasks/{id}", "One task.", Json(shape::<TaskView>)),
    get(
        "/v1/tasks/{id}/why",
        "Explains the placement of a task, or what it waits for.",
        Json(shape::<TaskExplanation>),
    ),
    post(
        "/v1/tasks/{id}/desired",
        "Sets the desired state of one task.",
        Json(shape::<DesiredRequest>),
        Json(shape::<IndexResponse>),
    ),
    post(
        "/v1/tasks/{id}/networks",
        "Connects a task to a further network; its container's view lists the network once connected.",
        Json(shape::<NetworkConnect>),
        Json(shape::<AddressResponse>),
    ),
    delete("/v1/tasks/{id}/networks/{name}", "Disconnects a task from a network.", Json(shape::<IndexResponse>)),
    with(
        get("/v1/events", "Past events, and with `follow` new ones.", Lines(shape::<Event>)),
        &[("since_index", "from this index on"), ("follow", "`true` or `false`"), ("stack", "only of this stack")],
    ),
    get("/v1/networks", "Networks.", Json(shape::<Vec<NetworkView>>)),
    post(
        "/v1/networks",
        "Creates a network outside of stacks.",
        Json(shape::<NetworkCreate>),
        Json(shape::<NetworkView>),
    ),
    get("/v1/networks/{name}", "One network.", Json(shape::<NetworkView>)),
    delete("/v1/networks/{name}", "Removes a network outside of stacks.", Json(shape::<IndexResponse>)),
    post(
        "/v1/networks/{name}/addresses",
        "Reserves an address for a standalone container.",
        Json(shape::<AddressRequest>),
        Json(shape::<AddressResponse>),
    ),
    with(
        delete("/v1/networks/{name}/addresses", "Releases an address.", Json(shape::<IndexResponse>)),
        &[("holder", "the holder")],
    ),
    get("/v1/volumes", "Volumes.", Json(shape::<Vec<VolumeView>>)),
    post("/v1/volumes", "Creates a volume outside of stacks.", Json(shape::<VolumeCreate>), Json(shape::<VolumeView>)),
    get("/v1/volumes/{name}", "One volume.", Json(shape::<VolumeView>)),
    delete("/v1/volumes/{name}", "Removes a volume.", Json(shape::<IndexResponse>)),
    post(
        "/v1/volumes/{name}/place",
        "Carries out a step of a volume's move to another node.",
        Json(shape::<VolumePlacement>),
        Json(shape::<VolumeView>),
    ),
    post(
        "/v1/volumes/{name}/copy",
        "Copies the files of a volume from one node to another, and compares them.",
        Json(shape::<VolumeCopy>),
        Json(shape::<VolumeSummary>),
    ),
];

/// Services and nodes.
const SERVICES: &[Operation] = &[
    with(get("/v1/services", "Services.", Json(shape::<Vec<ServiceView>>)), &[("stack", "only of this stack")]),
    get("/v1/services/{id}", "One service with its tasks.", Json(shape::<ServiceDetail>)),
    delete("/v1/services/{id}", "Removes a service.", Json(shape::<ApplyResponse>)),
    post(
        "/v1/services/{id}/update",
        "Updates a service and rolls the change out.",
        Json(shape::<ServiceUpdate>),
        Json(shape::<ApplyResponse>),
    ),
    post(
        "/v1/services/{id}/rollback",
        "Rolls back to the previous specification.",
        Nothing,
        Json(shape::<ApplyResponse>),
    ),
    post("/v1/services/{id}/run", "Starts a run of a job.", Nothing, Json(shape::<JobRunResponse>)),
    get("/v1/nodes", "Nodes.", Json(shape::<Vec<NodeView>>)),
    get("/v1/nodes/{id}", "One node.", Json(shape::<NodeView>)),
    post(
        "/v1/nodes/{id}",
        "Changes a node's role, availability or labels.",
        Json(shape::<NodeUpdate>),
        Json(shape::<NodeView>),
    ),
    with(
        delete("/v1/nodes/{id}", "Removes a node from the cluster.", Json(shape::<IndexResponse>)),
        &[("force", "even if it is not down")],
    ),
    get("/v1/nodes/{id}/drain", "What a drain of the node would do to its tasks.", Json(shape::<Vec<DrainedTaskView>>)),
    get("/v1/cluster/rebalance", "Moves of tasks that make their distribution even.", Json(shape::<Vec<TaskMoveView>>)),
    post(
        "/v1/tasks/{id}/move",
        "Replaces a task on another node, without an interruption.",
        Json(shape::<TaskMoveRequest>),
        Json(shape::<IndexResponse>),
    ),
];

/// The called node, and its containers.
const CONTAINERS: &[Operation] = &[
    get("/v1/openapi.json", "This document.", Json(shape::<Map<String, Value>>)),
    get("/metrics", "Metrics of the node, its containers and the cluster, for Prometheus.", Text),
    get("/v1/info", "The node.", Json(shape::<Info>)),
    get("/v1/df", "Its disk usage.", Json(shape::<DiskUse>)),
    get("/v1/docker-socket", "Whether Docker's clients are served, and where.", Json(shape::<DockerSocket>)),
    post(
        "/v1/docker-socket",
        "Switches the socket for Docker's clients on or off.",
        Json(shape::<DockerSocket>),
        Json(shape::<DockerSocket>),
    ),
    get("/v1/docker-socket/watch", "The same, and again after every change.", Lines(shape::<DockerSocket>)),
    post("/v1/prune", "Removes unused objects.", Json(shape::<PruneRequest>), Json(shape::<Pruned>)),
    with(get("/v1/containers", "Containers.", Json(shape::<Vec<ContainerView>>)), &[("all", "also stopped ones")]),
    post("/v1/containers", "Creates a standalone container.", Json(shape::<ContainerRequest>), Json(shape::<Created>)),
    post(
        "/v1/containers/run",
        "Creates a container, attaches to it and starts it.",
        Json(shape::<ContainerRequest>),
        Frames,
    ),
    get("/v1/containers/{id}", "One container.", Json(shape::<ContainerView>)),
    with(
        delete("/v1/containers/{id}", "Removes a container.", Nothing),
        &[("force", "kill it first"), ("volumes", "its anonymous volumes too")],
    ),
    get(
        "/v1/containers/{id}/inspect",
        "All details of a container, in the format of `docker inspect`.",
        Json(shape::<Map<String, Value>>),
    ),
    post(
        "/v1/containers/{id}/networks",
        "Connects a standalone container to a further network; its view lists the network once connected.",
        Json(shape::<NetworkConnect>),
        Nothing,
    ),
    delete("/v1/containers/{id}/networks/{name}", "Disconnects a standalone container from a network.", Nothing),
    post("/v1/containers/{id}/start", "Starts a container.", Nothing, Nothing),
    post(
        "/v1/containers/{id}/stop",
        "Stops a container, and kills it after the timeout.",
        Json(shape::<StopRequest>),
        Nothing,
    ),
    post("/v1/containers/{id}/restart", "Restarts a container.", Json(shape::<StopRequest>), Nothing),
    post("/v1/containers/{id}/kill", "Sends a signal to a container.", Json(shape::<StopRequest>), Nothing),
    post("/v1/containers/{id}/pause", "Pauses a container.", Nothing, Nothing),
    post("/v1/containers/{id}/unpause", "Unpauses a container.", Nothing, Nothing),
    with(
        post(
            "/v1/containers/{id}/wait",
            "Waits until a container exits; returns its exit code.",
            Nothing,
            Json(shape::<i32>),
        ),
        &[("until", "`exited` (the default), `next-exit` or `removed`")],
    ),
    post("/v1/containers/{id}/attach", "Attaches to the streams of a container.", Json(shape::<AttachRequest>), Frames),
    post("/v1/containers/{id}/exec", "Runs a command in a container.", Json(shape::<ExecRequest>), Frames),
    get(
        "/v1/containers/{id}/changes",
        "The paths that differ between a container and its image.",
        Json(shape::<Vec<PathChange>>),
    ),
    get("/v1/containers/{id}/export", "The files of a container without its volumes.", Tar),
    post(
        "/v1/containers/{id}/commit",
        "Creates an image from a container.",
        Json(shape::<CommitRequest>),
        Json(shape::<ImageView>),
    ),
    post(
        "/v1/containers/{id}/update",
        "Changes name, restart policy and limits of a standalone container.",
        Json(shape::<ContainerUpdate>),
        Nothing,
    ),
    with(
        get("/v1/containers/{id}/logs", "The log of a container.", Lines(shape::<LogLine>)),
        &[
            ("follow", "`true`: also new lines"),
            ("tail", "number of last lines"),
            ("node", "the node of a container that has just been removed"),
            ("since", "nothing older (RFC 3339)"),
            ("until", "nothing newer (RFC 3339)"),
            ("until_end", "when following ends: `exit`, `end` (no restart by policy), `removal`"),
        ],
    ),
    with(
        get("/v1/containers/{id}/stats", "The resource usage of a container.", Json(shape::<Stats>)),
        &[("all", "`true`: more counters")],
    ),
    with(
        get("/v1/containers/{id}/top", "The processes of a container.", Json(shape::<Top>)),
        &[("all", "`true`: more columns")],
    ),
    with(
        get("/v1/containers/{id}/archive", "Files of a container.", Tar),
        &[("path", "which"), ("follow", "follow a symbolic link at the end")],
    ),
    with(
        Operation {
            method: "PUT",
            ..post("/v1/containers/{id}/archive", "Unpacks files into a container.", Tar, Nothing)
        },
        &[
            ("path", "folder to unpack into"),
            ("owners", "keep owners"),
            ("update", "entries named `.wh.NAME` remove NAME, and files get the owner of what they replace"),
        ],
    ),
    with(
        get("/v1/containers/{id}/archive/stat", "The attributes of a path in a container.", Json(shape::<PathView>)),
        &[("path", "which"), ("follow", "follow a symbolic link at the end")],
    ),
    with(
        get("/v1/containers/{id}/archive/directory", "Whether a path in a container is a folder.", Json(shape::<bool>)),
        &[("path", "which"), ("follow", "follow a symbolic link at the end")],
    ),
];

/// Secrets and configs outside of stacks.
const OBJECTS: &[Operation] = &[
    get("/v1/secrets", "Secrets, without their content.", Json(shape::<Vec<ObjectView>>)),
    post("/v1/secrets", "Creates a secret.", Json(shape::<ObjectCreate>), Json(shape::<ObjectView>)),
    get("/v1/secrets/{name}", "One secret, without its content.", Json(shape::<ObjectView>)),
    post(
        "/v1/secrets/{name}",
        "Changes the content of a secret; services that use it are updated.",
        Json(shape::<ObjectUpdate>),
        Json(shape::<ObjectView>),
    ),
    delete("/v1/secrets/{name}", "Removes a secret that no service uses.", Nothing),
    get("/v1/configs", "Configs.", Json(shape::<Vec<ObjectView>>)),
    post("/v1/configs", "Creates a config.", Json(shape::<ObjectCreate>), Json(shape::<ObjectView>)),
    get("/v1/configs/{name}", "One config with its content.", Json(shape::<ObjectView>)),
    post(
        "/v1/configs/{name}",
        "Changes the content of a config; services that use it are updated.",
        Json(shape::<ObjectUpdate>),
        Json(shape::<ObjectView>),
    ),
    delete("/v1/configs/{name}", "Removes a config that no service uses.", Nothing),
];

/// Images and volumes of the called node.
const STORE: &[Operation] = &[
    with(
        get("/v1/images", "Images.", Json(shape::<Vec<ImageView>>)),
        &[("all_nodes", "those of the other nodes, too, each with the nodes that have it")],
    ),
    with(
        get("/v1/image", "One image, in the format of `docker inspect`.", Json(shape::<Map<String, Value>>)),
        &[IMAGE],
    ),
    with(
        delete(
            "/v1/image",
            "Removes an image, or one of its names; returns what was removed.",
            Json(shape::<Vec<String>>),
        ),
        &[IMAGE, ("force", "even if it has other names")],
    ),
    with(post("/v1/image/tag", "Tags an image.", Nothing, Nothing), &[IMAGE, ("target", "the new name")]),
    with(
        get("/v1/image/history", "The history of an image, newest first.", Json(shape::<Vec<Map<String, Value>>>)),
        &[IMAGE],
    ),
    with(
        post("/v1/images/import", "Creates an image from a root file system.", Tar, Json(shape::<ImageView>)),
        &[
            ("reference", "its name"),
            ("message", "a comment"),
            ("change", "a Dockerfile instruction; repeatable"),
            ("url", "where the node downloads the archive, instead of the body"),
        ],
    ),
    post(
        "/v1/images/load",
        "Loads images from a `docker save` archive or an OCI layout.",
        Tar,
        Json(shape::<Vec<ImageView>>),
    ),
    with(
        get(
            "/v1/images/resolve",
            "Resolves image names on this node.",
            Json(shape::<BTreeMap<String, Option<NamedImage>>>),
        ),
        &[("name", "name or id; repeatable")],
    ),
    with(
        get("/v1/images/offer", "The manifest, configuration and names of an image.", Json(shape::<ImageOffer>)),
        &[IMAGE],
    ),
    post(
        "/v1/images/offer",
        "Returns the missing blobs of an offered image; if none is missing, the image is stored.",
        Json(shape::<ImageOffer>),
        Json(shape::<Offered>),
    ),
    with(
        get("/v1/images/blobs/{digest}", "A blob of an image.", Blob),
        &[("image", "the image's id"), ("offset", "the first byte")],
    ),
    Operation {
        method: "PUT",
        ..post("/v1/images/blobs/{digest}", "Receives a blob of an offered image.", Blob, Nothing)
    },
    post(
        "/v1/images/pull",
        "Pulls images from their registries; answers with the progress.",
        Json(shape::<PullRequest>),
        Lines(shape::<TransferEvent>),
    ),
    post(
        "/v1/images/push",
        "Pushes images to their registries; answers with the progress.",
        Json(shape::<PushRequest>),
        Lines(shape::<TransferEvent>),
    ),
    with(
        post(
            "/v1/build",
            "Builds an image from a Dockerfile; answers with the progress.",
            Json(shape::<BuildRequest>),
            Lines(shape::<BuildEvent>),
        ),
        &[NODE],
    ),
    with(
        post(
            "/v1/build/archives",
            "Sends a build context as a tar, which may be compressed, or a single Dockerfile.",
            Tar,
            Json(shape::<ArchiveAnswer>),
        ),
        &[NODE],
    ),
    with(
        post(
            "/v1/build/contexts",
            "Announces the files of a build context on the client's host.",
            Json(shape::<ContextOffer>),
            Json(shape::<ContextAnswer>),
        ),
        &[NODE],
    ),
    with(
        Operation {
            method: "PUT",
            ..post("/v1/build/contexts/{id}", "Sends the missing files of a build context.", Tar, Nothing)
        },
        &[NODE],
    ),
    post(
        "/v1/images/outdated",
        "Compares tags here with those of their registries.",
        Json(shape::<OutdatedRequest>),
        Json(shape::<Vec<TagState>>),
    ),
    post(
        "/v1/registry/login",
        "Checks a login; it is not stored.",
        Json(shape::<LoginRequest>),
        Json(shape::<LoginResponse>),
    ),
    post(
        "/v1/registry/search",
        "Searches a registry for repositories.",
        Json(shape::<SearchRequest>),
        Json(shape::<Vec<FoundRepository>>),
    ),
    post("/v1/registry/tags", "The tags of a repository.", Json(shape::<LookupRequest>), Json(shape::<Vec<String>>)),
    post("/v1/registry/manifest", "An image's manifest.", Json(shape::<LookupRequest>), Json(shape::<RemoteManifest>)),
    with(get("/v1/image/files", "The files of an image.", Tar), &[("name", "name or id")]),
    with(get("/v1/images/save", "Images as `docker load` takes them.", Tar), &[("name", "name or id; repeatable")]),
    with(
        get("/v1/node/events", "The latest events of this node's containers.", Lines(shape::<ContainerEvent>)),
        &[("after", "only events after this number"), ("follow", "`true`: also new events"), NODE],
    ),
    with(get("/v1/node/volumes", "Volumes on this node.", Json(shape::<Vec<NodeVolume>>)), &[NODE]),
    with(post("/v1/node/volumes", "Creates a volume.", Json(shape::<NodeVolume>), Json(shape::<NodeVolume>)), &[NODE]),
    with(get("/v1/node/volumes/{name}", "One volume.", Json(shape::<NodeVolume>)), &[NODE]),
    with(delete("/v1/node/volumes/{name}", "Removes a volume with its content.", Nothing), &[NODE]),
    with(get("/v1/node/volumes/{name}/archive", "The files of a volume.", Tar), &[NODE]),
    with(
        Operation {
            method: "PUT",
            ..post("/v1/node/volumes/{name}/archive", "Replaces the files of a volume.", Tar, Json(shape::<NodeVolume>))
        },
        &[
            NODE,
            ("replace", "replace the files of a volume that has some"),
            ("copy_of", "name of a move: its copy is always replaced"),
        ],
    ),
    with(
        get("/v1/node/volumes/{name}/summary", "Digest and size of a volume's files.", Json(shape::<VolumeSummary>)),
        &[NODE],
    ),
];

fn operations() -> impl Iterator<Item = &'static Operation> {
    [CLUSTER, STACKS, SERVICES, OBJECTS, CONTAINERS, STORE].into_iter().flatten()
}

/// Whether what a request to a route brings is a stream of bytes (an archive, a part of an image), and no JSON.
pub fn takes_bytes(method: &str, path: &str) -> bool {
    let is_at = |template: &str| {
        let (mut wanted, mut given) = (template.split('/'), path.split('/'));
        wanted.all(|wanted| given.next().is_some_and(|part| wanted == part || wanted.starts_with('{')))
            && given.next().is_none()
    };
    let mut of_bytes = operations().filter(|operation| matches!(operation.takes, Tar | Blob));
    of_bytes.any(|operation| operation.method == method && is_at(operation.path))
}

/// The document.
pub fn document() -> Value {
    let mut generator = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into())
        .into_generator();
    let mut paths: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    for operation in operations() {
        let Some(rule) = RULES.iter().find(|rule| is_of(operation, rule)) else { continue };
        let described = describe(operation, rule, &mut generator);
        paths.entry(operation.path).or_default().insert(operation.method.to_lowercase(), described);
    }
    let error = generator.subschema_for::<ErrorBody>();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "orch",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Served at the unix socket of a node, and at its address by mutual TLS. Header 32 KiB, JSON 16 MiB, 30 s \
                to send the header. Times are milliseconds since the epoch unless they are text (RFC 3339).",
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "paths": paths,
        "components": {
            "schemas": generator.take_definitions(true),
            "responses": {"Error": {
                "description": "What is wrong, and what to do about it.",
                "content": {"application/json": {"schema": error}},
            }},
        },
    })
}

fn is_of(operation: &Operation, rule: &Rule) -> bool {
    rule.method == operation.method && rule.path == operation.path
}

fn describe(operation: &Operation, rule: &Rule, generator: &mut SchemaGenerator) -> Value {
    let in_path = operation.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let in_path =
        in_path.map(|name| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}}));
    let in_query = operation
        .query
        .iter()
        .map(|(name, about)| json!({"name": name, "in": "query", "description": about, "schema": {"type": "string"}}));
    let mut described = json!({
        "summary": operation.about,
        "description": format!("From another host it needs {}.", rule.access.needs()),
        "parameters": in_path.chain(in_query).collect::<Vec<_>>(),
        "responses": {"default": {"$ref": "#/components/responses/Error"}},
    });
    if let Some(content) = content(operation.takes, generator) {
        described["requestBody"] = json!({"required": true, "content": content});
    }
    let (status, about) = match operation.gives {
        Frames => (
            "101",
            "The connection is a stream of frames from here on: kind (1 byte), length (4 bytes, big endian), content.",
        ),
        _ => ("200", "Done."),
    };
    described["responses"][status] = json!({"description": about});
    if let Some(content) = content(operation.gives, generator) {
        described["responses"][status]["content"] = content;
    }
    described
}

fn content(content: Content, generator: &mut SchemaGenerator) -> Option<Value> {
    match content {
        Json(shape) => Some(json!({"application/json": {"schema": shape(generator)}})),
        Lines(shape) => Some(json!({"application/x-ndjson": {"schema": shape(generator)}})),
        Text => Some(json!({"text/plain": {"schema": {"type": "string"}}})),
        Tar => Some(json!({"application/x-tar": {"schema": {"type": "string", "format": "binary"}}})),
        Blob => Some(json!({"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}})),
        Frames | Nothing => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Path of the protocol between nodes.
    const BETWEEN_NODES: &str = "/v1/peer/";

    #[test]
    fn document_describes_every_public_route_once() {
        let public = |rule: &&Rule| !rule.path.starts_with(BETWEEN_NODES);
        for rule in RULES.iter().filter(public) {
            let found = operations().filter(|operation| is_of(operation, rule)).count();
            assert_eq!(found, 1, "{} {} is described {found} times", rule.method, rule.path);
        }
        for operation in operations() {
            assert!(
                RULES.iter().filter(public).any(|rule| is_of(operation, rule)),
                "{} {} is no route",
                operation.method,
                operation.path
            );
        }
    }

    #[test]
    fn only_archives_and_image_blobs_are_not_json() {
        for (method, path) in
            [("PUT", "/v1/containers/a/archive"), ("POST", "/v1/images/load"), ("PUT", "/v1/images/blobs/b")]
        {
            assert!(takes_bytes(method, path), "{path}");
        }
        for (method, path) in
            [("POST", "/v1/images/offer"), ("GET", "/v1/containers/a/archive"), ("POST", "/v1/peer/admission")]
        {
            assert!(!takes_bytes(method, path), "{path}");
        }
    }

    /// Every `$ref` of a value.
    fn references<'a>(value: &'a Value, found: &mut Vec<&'a str>) {
        match value {
            Value::Object(map) => {
                found.extend(map.get("$ref").and_then(Value::as_str));
                map.values().for_each(|part| references(part, found));
            }
            Value::Array(list) => list.iter().for_each(|part| references(part, found)),
            _ => {}
        }
    }

    #[test]
    fn every_schema_reference_resolves() {
        let document = document();
        let mut found = Vec::new();
        references(&document, &mut found);
        assert!(found.len() > 100, "only {} references", found.len());
        for reference in found {
            let pointer = reference.strip_prefix('#').unwrap_or_else(|| panic!("{reference} leads elsewhere"));
            assert!(document.pointer(pointer).is_some(), "{reference} leads nowhere");
        }
    }

    #[test]
    fn schema_descriptions_are_the_doc_comments() {
        let document = document();
        let option = &document["components"]["schemas"]["ApplyOptions"]["properties"]["remove_orphans"];
        assert!(option["description"].as_str().is_some_and(|text| !text.is_empty()), "{option}");
    }
}
