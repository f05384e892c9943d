//! Which crate may depend on which: the arrows of the house, and the purity of its pure crates.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// Our crates and the ones of ours that each may name in its manifest, as any kind of dependency. Everything else is forbidden.
pub const ARROWS: &[(&str, &[&str])] = &[
    (NOTICE, &[]),
    ("orch-holder", &[]),
    ("orch-desktop", &[]),
    ("orch-shared-set", &[]),
    ("orch-stamp", &[]),
    ("orch-template", &[]),
    (DURABLE, &[]),
    ("orch-duration", &[]),
    ("orch-spec", &["orch-duration", "orch-holder", "orch-template"]),
    ("orch-core", &["orch-assignment", "orch-spec", "orch-stamp"]),
    ("orch-kubernetes", &["orch-spec"]),
    ("orch-api", &["orch-spec", "orch-stamp"]),
    ("orch-identity", &["orch-api", "orch-spec"]),
    ("orch-cluster-backup", &[]),
    (
        "orch-scheduler",
        &[
            "orch-api",
            "orch-assignment",
            "orch-certificate",
            "orch-cluster-backup",
            "orch-core",
            "orch-https",
            "orch-identity",
            "orch-session",
            "orch-signature",
            "orch-spec",
            "orch-stamp",
            "orch-template",
        ],
    ),
    ("orch-docker-socket", &["orch-api", "orch-dockerfile", "orch-spec"]),
    ("orch-assignment", &["orch-shared-set", "orch-spec", "orch-stamp"]),
    ("orch-session", &["orch-api", "orch-assignment", "orch-spec"]),
    ("orch-oci", &[]),
    ("orch-dockerfile", &["orch-duration", "orch-oci"]),
    ("orch-engine", &["orch-duration", "orch-holder", "orch-oci", "orch-stamp"]),
    ("orch-build", &["orch-dockerfile", "orch-engine", "orch-oci"]),
    ("orch-registry", &["orch-https", "orch-oci"]),
    ("orch-https", &[]),
    ("orch-signature", &["orch-oci", "orch-spec"]),
    ("orch-logging", &["orch-api", "orch-engine", "orch-https", "orch-spec", "orch-template"]),
    ("orch-volume-backup", &["orch-duration", "orch-https"]),
    ("orch-certificate", &["orch-assignment", "orch-https", "orch-spec"]),
    ("orch-ingress", &["orch-api", "orch-assignment", "orch-certificate", "orch-spec"]),
    ("orch-netd", &["orch-desktop", "orch-shared-set"]),
    ("orch-tunnel", &["orch-netd"]),
    (
        "orch-agent",
        &[
            "orch-api",
            "orch-assignment",
            "orch-build",
            "orch-desktop",
            "orch-dockerfile",
            "orch-engine",
            "orch-ingress",
            "orch-logging",
            "orch-netd",
            "orch-registry",
            "orch-session",
            "orch-signature",
            "orch-spec",
            "orch-stamp",
        ],
    ),
    ("orch-launch", &["orch-cluster-backup", "orch-spec"]),
    (
        "orch-commands",
        &[
            "orch-api",
            "orch-cluster-backup",
            "orch-console",
            "orch-docker-socket",
            "orch-docker-command",
            "orch-dockerfile",
            "orch-https",
            "orch-identity",
            "orch-launch",
            "orch-oci",
            "orch-signature",
            "orch-spec",
            "orch-stack",
        ],
    ),
    (
        "orch-daemon",
        &[
            "orch-agent",
            "orch-api",
            "orch-assignment",
            "orch-core",
            "orch-desktop",
            "orch-docker-socket",
            "orch-engine",
            "orch-identity",
            "orch-ingress",
            "orch-launch",
            "orch-logging",
            "orch-netd",
            "orch-scheduler",
            "orch-session",
            "orch-spec",
            "orch-tunnel",
            "orch-volume-backup",
        ],
    ),
    ("orch-console", &["orch-api", "orch-desktop", "orch-launch", "orch-oci", "orch-spec", "orch-template"]),
    (
        "orch-docker-command",
        &["orch-api", "orch-console", "orch-docker-socket", "orch-launch", "orch-oci", "orch-spec", "orch-template"],
    ),
    (
        "orch-stack",
        &[
            "orch-api",
            "orch-console",
            "orch-docker-command",
            "orch-dockerfile",
            "orch-https",
            "orch-kubernetes",
            "orch-oci",
            "orch-spec",
        ],
    ),
    ("orch", &["orch-commands", "orch-daemon", "orch-engine", "orch-launch"]),
    // Scenarios see the product as a user does, through its binary.
    ("orch-tests", &[]),
    (
        "orch-fuzz",
        &[
            "orch-core",
            "orch-docker-socket",
            "orch-dockerfile",
            "orch-engine",
            "orch-ingress",
            "orch-oci",
            "orch-scheduler",
            "orch-spec",
            "orch-template",
        ],
    ),
    (TEST_NEEDS, &[]),
];

/// The top folders and the groups of `scheduler/`, and the others on which each may stand.
const FOLDERS: &[(&str, &[&str])] = &[
    ("engine", &[]),
    ("netd", &[]),
    ("scheduler/model", &["engine", "netd"]),
    ("scheduler/trust", &["scheduler/model", "engine", "netd"]),
    ("scheduler/manager", &["scheduler/trust", "scheduler/model", "engine", "netd"]),
    ("scheduler/node", &["scheduler/trust", "scheduler/model", "engine", "netd"]),
    ("cli", &["scheduler", "engine", "netd"]),
    ("tests", &["cli", "scheduler", "engine", "netd"]),
];

/// The table of messages, which every crate may use.
const NOTICE: &str = "orch-notice";

/// The one way to put a file in place, which every crate may use.
const DURABLE: &str = "orch-durable";

/// The crate that the tests of every crate may use.
const TEST_NEEDS: &str = "orch-test-needs";

/// The crates that must be pure: text and values in, values out.
pub const PURE: &[&str] = &[
    NOTICE,
    "orch-spec",
    "orch-assignment",
    "orch-core",
    "orch-dockerfile",
    "orch-duration",
    "orch-holder",
    "orch-kubernetes",
    "orch-oci",
    "orch-shared-set",
    "orch-stamp",
    "orch-template",
];

/// What makes a crate impure: an executor, system calls, sockets, the raft library. Direct or not.
pub const IMPURE: &[&str] = &[
    "async-io",
    "async-std",
    "hyper",
    "libc",
    "mio",
    "nix",
    "polling",
    "raft",
    "reqwest",
    "rtnetlink",
    "rustix",
    "smol",
    "socket2",
    "tokio",
    "ureq",
];

/// Crates that are clients of the API.
const CLIENTS: &[&str] = &["orch-commands", "orch-docker-socket"];

/// The parts of the daemon, which no client may reach, directly or not: it would compile after them, and its tests would link them.
const DAEMON: &[&str] = &[
    "orch-agent",
    "orch-assignment",
    "orch-core",
    "orch-daemon",
    "orch-engine",
    "orch-netd",
    "orch-scheduler",
    "raft",
];

/// One package of the workspace.
#[derive(Debug, Clone, Default)]
pub struct Package {
    /// Its name.
    pub name: String,
    /// The top folder that it lies in; in `scheduler/`, its group.
    pub folder: String,
    /// What its manifest names, dev and build dependencies included.
    pub dependencies: BTreeSet<String>,
}

/// Dependencies by package, of the whole graph, without dev-dependencies of packages that are not ours. A package in several versions
/// is `name@version`, because each version has its own dependencies.
pub type Graph = BTreeMap<String, BTreeSet<String>>;

/// Reads every manifest of the workspace at `root`.
///
/// # Errors
/// When cargo cannot read them.
pub fn packages(root: &Path) -> Result<Vec<Package>> {
    let metadata = metadata(root, &["--no-deps"])?;
    let mut packages = Vec::new();
    for package in array(&metadata["packages"]) {
        let dependencies = array(&package["dependencies"]).iter().map(|d| text(&d["name"])).collect();
        let manifest = text(&package["manifest_path"]);
        let path = Path::new(&manifest).strip_prefix(text(&metadata["workspace_root"]))?;
        let depth = if path.starts_with("scheduler") { 2 } else { 1 };
        let folder = path.iter().take(depth).collect::<PathBuf>().to_string_lossy().into_owned();
        packages.push(Package { name: text(&package["name"]), folder, dependencies });
    }
    Ok(packages)
}

/// Reads the resolved graph of the workspace at `root`: what is really linked in, dev-dependencies left out.
///
/// # Errors
/// When cargo cannot resolve it from Cargo.lock.
pub fn graph(root: &Path) -> Result<Graph> {
    let metadata = metadata(root, &["--locked", "--offline", "--filter-platform", "host-tuple"])?;
    let packages = array(&metadata["packages"]);
    let key = |package: &Value| match packages.iter().filter(|other| other["name"] == package["name"]).count() {
        1 => text(&package["name"]),
        _ => format!("{}@{}", text(&package["name"]), text(&package["version"])),
    };
    let names: BTreeMap<String, String> = packages.iter().map(|package| (text(&package["id"]), key(package))).collect();
    let name = |id: &Value| names.get(&text(id)).cloned().unwrap_or_default();
    let mut graph = Graph::new();
    for node in array(&metadata["resolve"]["nodes"]) {
        let linked = |d: &&Value| array(&d["dep_kinds"]).iter().any(|k| k["kind"].is_null());
        let dependencies = array(&node["deps"]).iter().filter(linked).map(|d| name(&d["pkg"])).collect::<BTreeSet<_>>();
        graph.entry(name(&node["id"])).or_default().extend(dependencies);
    }
    Ok(graph)
}

fn metadata(root: &Path, arguments: &[&str]) -> Result<Value> {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let output = Command::new(cargo)
        .args(["metadata", "--format-version", "1"])
        .args(arguments)
        .current_dir(root)
        .output()
        .context("run cargo metadata")?;
    ensure!(output.status.success(), "cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).context("read cargo's metadata")
}

fn array(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Arrows that the house forbids, and crates that it does not know.
#[must_use]
pub fn forbidden_arrows(packages: &[Package]) -> Vec<String> {
    let mut findings = Vec::new();
    let ours: BTreeSet<&str> = packages.iter().map(|p| p.name.as_str()).collect();
    for package in packages {
        let Some((_, allowed)) = ARROWS.iter().find(|(name, _)| *name == package.name) else {
            findings.push(format!(
                "{}: a crate that the table of arrows does not know; give it a place in the house",
                package.name
            ));
            continue;
        };
        for dependency in package.dependencies.iter().filter(|d| ours.contains(d.as_str())) {
            if !allowed.contains(&dependency.as_str())
                && *dependency != package.name
                && ![TEST_NEEDS, NOTICE, DURABLE].contains(&dependency.as_str())
            {
                findings.push(format!("{} → {dependency}: a forbidden arrow", package.name));
            }
        }
    }
    findings
}

/// Dependencies that lead from a top folder to one that is not below it.
#[must_use]
pub fn arrows_between_folders(packages: &[Package]) -> Vec<String> {
    let mut findings = Vec::new();
    for from in packages {
        let below = FOLDERS.iter().find(|(folder, _)| *folder == from.folder).map_or(&[][..], |(_, below)| below);
        for to in packages.iter().filter(|to| from.dependencies.contains(&to.name) && to.name != TEST_NEEDS) {
            if to.folder != from.folder && !below.iter().any(|folder| Path::new(&to.folder).starts_with(folder)) {
                findings.push(format!("{} → {}: {}/ must not use {}/", from.name, to.name, from.folder, to.folder));
            }
        }
    }
    findings
}

/// Paths by which a pure crate reaches something impure.
#[must_use]
pub fn impurities(graph: &Graph) -> Vec<String> {
    forbidden_paths(graph, PURE, IMPURE, "must stay pure")
}

/// Paths by which a client of the API reaches a part of the daemon.
#[must_use]
pub fn daemon_in_clients(graph: &Graph) -> Vec<String> {
    forbidden_paths(graph, CLIENTS, DAEMON, "must stay a client")
}

/// Paths from the crates `starts` to the crates `forbidden`, each with the `rule` that it breaks.
fn forbidden_paths(graph: &Graph, starts: &[&str], forbidden: &[&str], rule: &str) -> Vec<String> {
    let mut findings = Vec::new();
    for start in starts {
        if !graph.contains_key(*start) {
            findings.push(format!("{start}: is not in the graph, so its dependencies cannot be seen"));
        }
        let mut seen = BTreeSet::new();
        let mut queue = vec![vec![*start]];
        while let Some(path) = queue.pop() {
            let last = path.last().copied().unwrap_or_default();
            for next in graph.get(last).into_iter().flatten() {
                let path = [path.as_slice(), &[next.as_str()]].concat();
                if forbidden.contains(&next.split('@').next().unwrap_or(next)) {
                    findings.push(format!("{}: {start} {rule}", path.join(" → ")));
                } else if seen.insert(next.as_str()) {
                    queue.push(path);
                }
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(name: &str, dependencies: &[&str]) -> Package {
        let dependencies = dependencies.iter().map(|d| (*d).to_owned()).collect();
        Package { name: name.to_owned(), folder: String::new(), dependencies }
    }

    #[test]
    fn top_folders_use_only_those_below_them() {
        let inside =
            |folder: &str, name, dependencies| Package { folder: folder.into(), ..package(name, dependencies) };
        let packages = [
            inside("cli", "daemon", &["agent"]),
            inside("scheduler/node", "agent", &["engine", "spec"]),
            inside("scheduler/model", "spec", &["agent"]),
            inside("engine", "engine", &["spec", TEST_NEEDS]),
            inside("netd", "netd", &["engine"]),
            inside("tests", TEST_NEEDS, &[]),
        ];
        assert_eq!(
            arrows_between_folders(&packages),
            [
                "spec → agent: scheduler/model/ must not use scheduler/node/",
                "engine → spec: engine/ must not use scheduler/model/",
                "netd → engine: netd/ must not use engine/"
            ]
        );
    }

    fn node(name: &str, dependencies: &[&str]) -> (String, BTreeSet<String>) {
        (name.to_owned(), dependencies.iter().map(|d| (*d).to_owned()).collect())
    }

    #[test]
    fn the_arrows_of_the_house_are_allowed() {
        let packages = [
            package("orch-spec", &["serde"]),
            package("orch-core", &["orch-spec"]),
            package("orch-scheduler", &["orch-core"]),
        ];
        assert_eq!(forbidden_arrows(&packages), Vec::<String>::new());
    }

    #[test]
    fn an_arrow_upwards_and_one_between_neighbours_are_found() {
        let packages = [
            package("orch-spec", &["orch-core"]),
            package("orch-core", &[]),
            package("orch-engine", &["orch-netd"]),
            package("orch-netd", &[]),
        ];
        let found = ["orch-spec → orch-core: a forbidden arrow", "orch-engine → orch-netd: a forbidden arrow"];
        assert_eq!(forbidden_arrows(&packages), found);
    }

    #[test]
    fn a_crate_without_a_place_is_found() {
        assert_eq!(forbidden_arrows(&[package("orch-helpers", &[])]).len(), 1);
    }

    #[test]
    fn manifests_are_read_with_their_dev_dependencies() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write("Cargo.toml", "[workspace]\nresolver = \"3\"\nmembers = [\"spec\", \"netd\"]\n");
        let head = |name: &str| format!("[package]\nname = \"{name}\"\nversion = \"0.1.0\"\nedition = \"2024\"\n");
        write(
            "spec/Cargo.toml",
            &format!("{}[dev-dependencies]\norch-netd = {{ path = \"../netd\" }}\n", head("orch-spec")),
        );
        write("netd/Cargo.toml", &head("orch-netd"));
        write("spec/src/lib.rs", "");
        write("netd/src/lib.rs", "");
        let found = forbidden_arrows(&packages(root.path()).unwrap());
        assert_eq!(found, ["orch-spec → orch-netd: a forbidden arrow"]);
    }

    #[test]
    fn an_impurity_behind_two_others_is_found_with_its_path() {
        let graph = Graph::from([
            node("orch-spec", &["parser"]),
            node("orch-assignment", &[]),
            node("orch-core", &[]),
            node("orch-dockerfile", &[]),
            node("orch-oci", &[]),
            node(NOTICE, &[]),
            node("orch-holder", &[]),
            node("orch-shared-set", &[]),
            node("orch-stamp", &[]),
            node("orch-duration", &[]),
            node("orch-template", &[]),
            node("orch-kubernetes", &[]),
            node("parser", &["io"]),
            node("io", &["mio"]),
        ]);
        assert_eq!(impurities(&graph), ["orch-spec → parser → io → mio: orch-spec must stay pure"]);
    }

    #[test]
    fn raft_behind_another_crate_is_found_in_a_client() {
        let graph = Graph::from([
            node("orch-commands", &["orch-cluster-backup"]),
            node("orch-docker-socket", &["tokio"]),
            node("orch-cluster-backup", &["raft@0.7.0"]),
        ]);
        assert_eq!(
            daemon_in_clients(&graph),
            ["orch-commands → orch-cluster-backup → raft@0.7.0: orch-commands must stay a client"]
        );
    }

    #[test]
    fn a_pure_crate_that_is_not_there_is_no_proof() {
        assert_eq!(impurities(&Graph::from([node("orch-core", &[])])).len(), PURE.len() - 1);
    }
}
