//! Parses a client's build request: the text attributes of the frontend `dockerfile.v0`.

use std::collections::BTreeMap;

use orch_api::build::BuildRequest;
use orch_notice as notice;
use orch_spec::model::Ulimit;
use prost::Message;
use sha2::{Digest, Sha256};

use super::grpc::{Code, Status};
use super::message::{Definition, Empty, Input, Operation, SourceOperation, Texts};

/// An archive that the client has: `docker build -`.
const UPLOAD: &str = "http://buildkit-session/";
const IMAGE: &str = "docker-image://";
/// The attributes that are carried out, and those that ask for nothing: they describe the client, or repeat other fields of the request.
const KNOWN_ATTRIBUTES: &[&str] = &[
    "add-hosts",
    "cache-from",
    "cache-imports",
    "cmdline",
    "context",
    "contextkey",
    "dockerfilekey",
    "filename",
    "force-network-mode",
    "frontend.caps",
    "hostname",
    "image-resolve-mode",
    "no-cache",
    "platform",
    "requestid",
    "shm-size",
    "source",
    "target",
    "ulimit",
];
/// The same for attributes with a name after a colon.
const KNOWN_KINDS: &[&str] = &["context", "input-metadata", "label", "local-sessionid", "sharedkey", "vcs"];
/// Build arguments that are options of BuildKit, and mean nothing to orch's builder.
const IGNORED_ARGUMENTS: &[&str] = &["BUILDKIT_CACHE_MOUNT_NS"];

/// The source of a context's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Origin {
    /// A folder of the client, by the name that it gave it.
    Folder(String),
    /// An archive of the client, by its path in the session.
    Upload(String),
    /// An archive that the agent has already, by its id.
    Archive(String),
    /// An address.
    Url(String),
    /// An image.
    Image(String),
}

/// A build whose files are still with the client.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Wanted {
    /// Complete but for Dockerfile, contexts, secrets and logins.
    pub(super) request: BuildRequest,
    /// The folder of the Dockerfile; `None`: it is in the context.
    pub(super) dockerfile: Option<String>,
    pub(super) context: Origin,
    pub(super) contexts: BTreeMap<String, Origin>,
    /// Sessions other than that of the build, by folder.
    pub(super) sessions: Texts,
    /// About what the client asks for and the build does not do.
    pub(super) warnings: Vec<String>,
}

pub(super) fn invalid(name: &str, value: &str) -> Status {
    Status::new(Code::InvalidArgument, format!("invalid value {value:?} of {name}"))
}

/// The warning about an option that is not carried out. It has no value, which could be a secret.
pub(super) fn ignored(option: &str) -> String {
    notice::build_option_without_effect(&option).into()
}

/// A truth value as Go reads it. An option without a value is on.
pub(super) fn truth(name: &str, value: &str) -> Result<bool, Status> {
    match value {
        "" | "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(false),
        _ => Err(invalid(name, value)),
    }
}

/// Reads the attributes. `inputs` are results of other builds.
pub(super) fn wanted(attributes: &Texts, inputs: &BTreeMap<String, Definition>) -> Result<Wanted, Status> {
    let text = |name: &str| attributes.get(name).map(String::as_str).unwrap_or_default();
    let with = |prefix: &str| -> Texts {
        let named = |(name, value): (&String, &String)| Some((name.strip_prefix(prefix)?.to_owned(), value.clone()));
        attributes.iter().filter_map(named).collect()
    };
    let check = match text("requestid") {
        "" => false,
        "frontend.lint" => true,
        other => return Err(Status::unsupported(&format!("the request {other}"), "read the Dockerfile itself")),
    };
    // A warning would not do: other files would be built.
    if !text("contextsubdir").is_empty() || inputs.get("context").is_some_and(|input| image_of(input).is_none()) {
        return Err(Status::unsupported("a build context that the client computes", "name its folder or address"));
    }
    let context = match text("context") {
        "" => Origin::Folder(attributes.get("contextkey").cloned().unwrap_or_else(|| "context".into())),
        url => match url.strip_prefix(UPLOAD) {
            Some(path) => Origin::Upload(format!("/{path}")),
            None => Origin::Url(url.to_owned()),
        },
    };
    let is_local = matches!(context, Origin::Folder(_));
    let dockerfile = attributes.get("dockerfilekey").cloned().or_else(|| is_local.then(|| "dockerfile".into()));
    let mut contexts = BTreeMap::new();
    for (name, value) in with("context:") {
        // A platform after the name is the one that is built.
        let name = name.split("::").next().unwrap_or(&name).to_owned();
        contexts.insert(name, origin(&value, inputs)?);
    }
    let no_cache = attributes.get("no-cache").map(|stages| stages.split(',').filter(|stage| !stage.is_empty()));
    let no_cache_filter: Vec<String> = no_cache.into_iter().flatten().map(str::to_owned).collect();
    let mut args = with("build-arg:");
    if let Some(name) = attributes.get("hostname") {
        args.entry("BUILDKIT_SANDBOX_HOSTNAME".to_owned()).or_insert_with(|| name.clone());
    }
    // The builder knows only one way to write it.
    if let Some(value) =
        args.get_mut("BUILDKIT_CONTEXT_KEEP_GIT_DIR").filter(|value| value.eq_ignore_ascii_case("true"))
    {
        "1".clone_into(value);
    }
    let request = BuildRequest {
        dockerfile_name: Some(text("filename")).filter(|name| !name.is_empty()).unwrap_or("Dockerfile").to_owned(),
        target: text("target").to_owned(),
        args,
        labels: with("label:"),
        platform: text("platform").to_owned(),
        network: match text("force-network-mode") {
            "" | "default" | "sandbox" => String::new(),
            mode @ ("host" | "none") => mode.to_owned(),
            other => return Err(invalid("force-network-mode", other)),
        },
        extra_hosts: hosts(text("add-hosts"))?,
        ulimits: ulimits(text("ulimit"))?,
        shm_size: match text("shm-size") {
            "" => 0,
            size => size.parse().map_err(|_| invalid("shm-size", size))?,
        },
        no_cache: attributes.contains_key("no-cache") && no_cache_filter.is_empty(),
        no_cache_filter,
        pull: text("image-resolve-mode") == "pull",
        cache_from: text("cache-from").split_terminator(',').map(str::to_owned).collect(),
        check,
        ..BuildRequest::default()
    };
    Ok(Wanted {
        request,
        dockerfile,
        context,
        contexts,
        sessions: with("local-sessionid:"),
        warnings: warnings(attributes),
    })
}

fn warnings(attributes: &Texts) -> Vec<String> {
    let warning = |name: &String| match name.split_once(':') {
        Some(("build-arg", argument)) => IGNORED_ARGUMENTS.contains(&argument).then(|| ignored(argument)),
        Some((kind, _)) => (!KNOWN_KINDS.contains(&kind)).then(|| ignored(name)),
        None => (!KNOWN_ATTRIBUTES.contains(&name.as_str())).then(|| ignored(name)),
    };
    attributes.keys().filter_map(warning).collect()
}

fn origin(value: &str, inputs: &BTreeMap<String, Definition>) -> Result<Origin, Status> {
    if let Some(image) = value.strip_prefix("docker-image:") {
        return Ok(Origin::Image(image.trim_start_matches("//").to_owned()));
    }
    if let Some(folder) = value.strip_prefix("local:") {
        return Ok(Origin::Folder(folder.to_owned()));
    }
    if let Some(input) = value.strip_prefix("input:") {
        let image = inputs.get(input).and_then(image_of);
        return image.map(Origin::Image).ok_or_else(|| {
            Status::unsupported("contexts that are no result of orch", "build them to an image and use its name")
        });
    }
    if value.starts_with("oci-layout:") {
        return Err(Status::unsupported("OCI layouts as a context", "load the image and use its name"));
    }
    Ok(Origin::Url(value.to_owned()))
}

/// `name=address`, separated by commas.
fn hosts(text: &str) -> Result<Texts, Status> {
    let host = |part: &str| part.split_once('=').map(|(name, address)| (name.to_owned(), address.to_owned()));
    let parts = text.split(',').map(|part| part.trim_matches('"')).filter(|part| !part.is_empty());
    parts.map(|part| host(part).ok_or_else(|| invalid("add-hosts", part))).collect()
}

/// `name=soft[:hard]`, separated by commas.
fn ulimits(text: &str) -> Result<BTreeMap<String, (i64, i64)>, Status> {
    let parts = text.split(',').filter(|part| !part.is_empty());
    let limits = parts.map(|part| Ulimit::parse_named(part).map_err(|_| invalid("ulimit", part)));
    limits.map(|limit| limit.map(|(name, Ulimit { soft, hard })| (name, (soft, hard)))).collect()
}

/// A result as an input of other builds: the operation that reads the image, and the end of the graph.
pub(super) fn definition(image: &str) -> Definition {
    let source = Some(SourceOperation { identifier: format!("{IMAGE}{image}") });
    let read = Operation { source, inputs: Vec::new() }.encode_to_vec();
    let digest = |operation: &[u8]| {
        let hash = hex::encode(Sha256::digest(operation));
        format!("sha256:{hash}")
    };
    let end = Operation { source: None, inputs: vec![Input { digest: digest(&read), index: 0 }] };
    let operations = vec![read, end.encode_to_vec()];
    Definition { metadata: operations.iter().map(|operation| (digest(operation), Empty {})).collect(), operations }
}

/// The image of a graph that only reads one.
fn image_of(definition: &Definition) -> Option<String> {
    let mut sources = definition.operations.iter().filter_map(|operation| {
        let operation = Operation::decode(&operation[..]).ok()?;
        Some(operation.source?.identifier)
    });
    let image = sources.next()?.strip_prefix(IMAGE)?.to_owned();
    (definition.operations.len() == 2).then_some(image)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn parse(pairs: &[(&str, &str)]) -> Result<Wanted, Status> {
        let texts = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        wanted(&texts, &BTreeMap::from([("0".to_owned(), definition("sha256:ab"))]))
    }

    #[test]
    fn attributes_become_a_request() {
        let wanted = parse(&[
            ("build-arg:X", "1"),
            ("label:com.docker.compose.project", "p"),
            ("add-hosts", "h=10.1.1.1,v6=::1"),
            ("ulimit", "nofile=10:20,core=-1"),
            ("no-cache", ""),
            ("image-resolve-mode", "pull"),
            ("context:base", "docker-image://busybox:1"),
            ("context:files::linux/amd64", "local:files"),
            ("context:other", "input:0"),
            ("force-network-mode", "host"),
        ])
        .unwrap();
        let request = wanted.request;
        assert_eq!(request.dockerfile_name, "Dockerfile");
        assert_eq!((request.args["X"].as_str(), request.extra_hosts["v6"].as_str()), ("1", "::1"));
        assert_eq!((request.ulimits["nofile"], request.ulimits["core"]), ((10, 20), (-1, -1)));
        assert!(request.no_cache && request.pull && request.network == "host");
        assert_eq!(wanted.context, Origin::Folder("context".into()));
        assert_eq!(wanted.dockerfile.as_deref(), Some("dockerfile"));
        assert_eq!(wanted.contexts["base"], Origin::Image("busybox:1".into()));
        assert_eq!(wanted.contexts["files"], Origin::Folder("files".into()));
        assert_eq!(wanted.contexts["other"], Origin::Image("sha256:ab".into()));
    }

    #[test]
    fn each_operation_of_a_result_has_metadata() {
        let definition = definition("sha256:ab");
        let end = Operation::decode(&definition.operations[1][..]).unwrap();
        assert!(definition.metadata.contains_key(&end.inputs[0].digest));
        assert_eq!(definition.metadata.len(), definition.operations.len());
    }

    #[test]
    fn remote_contexts_have_their_dockerfile_unless_the_client_sends_one() {
        let wanted = parse(&[("context", "https://example.com/a.git#main"), ("no-cache", "one,two")]).unwrap();
        assert_eq!(wanted.context, Origin::Url("https://example.com/a.git#main".into()));
        assert_eq!(wanted.dockerfile, None);
        assert_eq!(wanted.request.no_cache_filter, ["one", "two"]);
        assert!(!wanted.request.no_cache);
        let wanted = parse(&[("context", "http://buildkit-session/abc"), ("dockerfilekey", "dockerfile")]).unwrap();
        assert_eq!(wanted.context, Origin::Upload("/abc".into()));
        assert_eq!(wanted.dockerfile.as_deref(), Some("dockerfile"));
    }

    #[test]
    fn options_that_are_not_carried_out_are_warned_of() {
        let warnings = |name: &str| parse(&[(name, "1")]).unwrap().warnings;
        for name in ["cgroup-parent", "memory", "attest:sbom", "multi-platform", "of-tomorrow"] {
            assert_eq!(warnings(name), [ignored(name)]);
        }
        assert_eq!(warnings("build-arg:BUILDKIT_CACHE_MOUNT_NS").len(), 1);
        for name in ["target", "hostname", "build-arg:A", "vcs:revision", "sharedkey:localdir:a"] {
            assert!(warnings(name).is_empty(), "{name}");
        }
    }

    #[test]
    fn what_cannot_be_built_is_refused() {
        for pair in [
            ("shm-size", "x"),
            ("add-hosts", "h"),
            ("ulimit", "nofile=x"),
            ("force-network-mode", "my-net"),
            ("contextsubdir", "a"),
            ("context:a", "input:missing"),
            ("context:a", "oci-layout://x@sha256:ab"),
            ("requestid", "frontend.outline"),
        ] {
            assert!(parse(&[pair]).is_err(), "{pair:?}");
        }
    }
}
