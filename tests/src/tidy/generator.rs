//! The test of sequences draws every command and route that changes something, or a reason says why not.

use std::collections::BTreeSet;

use super::File;

/// What sequences leave out, by reason. An entry is a command, or `METHOD PATH` of orch's API or (without `/v1`) of Docker's; one that ends
/// with `*` stands for all that begin so.
pub const LEFT_OUT: &[(&str, &[&str])] = &[
    (
        "changes nothing",
        &[
            "config",
            "config ls",
            "config inspect",
            "ps",
            "notify ls",
            "POST /v1/stacks/{name}/binds/plan",
            "POST /v1/stacks/{name}/edits/plan",
            "logs",
            "attach",
            "port",
            "top",
            "stats",
            "egress ls",
            "events",
            "export",
            "wait",
            "ls",
            "images",
            "volumes",
            "search",
            "outdated",
            "graph",
            "snapshot ls",
            "release ls",
            "release inspect",
            "env",
            "report",
            "completion",
            "man",
            "explain",
            "version",
            "container diff",
            "container export",
            "container port",
            "container ls",
            "container inspect",
            "container logs",
            "container attach",
            "container stats",
            "container top",
            "container wait",
            "image ls",
            "image search",
            "image verify",
            "image save",
            "image inspect",
            "image history",
            "volume ls",
            "volume inspect",
            "volume export",
            "secret ls",
            "network ls",
            "network inspect",
            "node ls",
            "node ps",
            "node inspect",
            "service ls",
            "service ps",
            "service logs",
            "service explain",
            "job ls",
            "job logs",
            "task *",
            "system info",
            "system df",
            "system doctor",
            "POST /v1/node/folders/sizes",
            "POST /v1/stacks/{name}/plan",
            "POST /v1/stacks/{name}/takeover/plan",
            "POST /v1/stacks/{name}/change/plan",
            "POST /v1/stacks/{name}/work",
            "POST /v1/stacks/{name}/trash",
            "POST /v1/nodes/{id}/plan",
            "POST /v1/missing-paths",
            "POST /v1/inspect-paths",
            "POST /v1/file-digests",
            "POST /v1/image/removal/plan",
            "POST /v1/containers/{id}/wait",
            "POST /v1/containers/{id}/attach",
            "POST /v1/registry/*",
            "POST /v1/images/outdated",
            "POST /containers/{id}/wait",
            "POST /containers/{id}/attach",
            "POST /containers/{id}/resize",
            "POST /auth",
        ],
    ),
    (
        "changes only files of the user, or in a container",
        &[
            "exec",
            "debug",
            "cp",
            "lock",
            "login",
            "logout",
            "context *",
            "container exec",
            "container cp",
            "POST /v1/containers/{id}/exec",
            "POST /v1/containers/{id}/debug",
            "PUT /v1/containers/{id}/archive",
            "POST /containers/{id}/exec",
            "POST /exec/*",
            "PUT /containers/{id}/archive",
        ],
    ),
    (
        "only adds images, or needs a registry or a builder",
        &[
            "commit",
            "build",
            "pull",
            "push",
            "container commit",
            "image build",
            "image pull",
            "image push",
            "image import",
            "image load",
            "image tag",
            "image trust *",
            "POST /v1/containers/{id}/commit",
            "POST /v1/image/tag",
            "POST /v1/images/*",
            "PUT /v1/images/*",
            "POST /v1/build*",
            "PUT /v1/build*",
            "POST /v1/trust",
            "DELETE /v1/trust",
            "POST /commit",
            "POST /images/create",
            "POST /images/load",
            "POST /images/{*name}",
            "POST /build*",
            "POST /session",
            "POST /grpc",
        ],
    ),
    (
        "changes the hosts themselves, which each sequence sets up; the scenarios of clusters have it",
        &[
            "agent",
            "cluster *",
            "node add",
            "node promote",
            "node demote",
            "node rm",
            "ingress *",
            "system docker-socket",
            "system import-docker",
            "POST /v1/cluster/*",
            "DELETE /v1/cluster/*",
            "DELETE /v1/nodes/{id}",
            "POST /v1/ingress*",
            "POST /v1/docker-socket",
            "POST /swarm/*",
            "DELETE /nodes/{id}",
        ],
    ),
    (
        "runs until its user ends it, and sends the requests of other commands",
        &["watch", "ui", "port-forward", "POST /v1/containers/{id}/forward"],
    ),
    (
        "is the code of secrets",
        &[
            "config create",
            "config update",
            "config rm",
            "POST /v1/configs*",
            "DELETE /v1/configs/{name}",
            "POST /configs/*",
            "DELETE /configs/{id}",
        ],
    ),
    (
        "changes a name or a limit of a standalone container, which the model does not follow",
        &[
            "container rename",
            "container update",
            "POST /v1/containers/{id}/update",
            "POST /containers/{id}/rename",
            "POST /containers/{id}/update",
        ],
    ),
    (
        "only nodes and the leader send it",
        &[
            "DELETE /v1/node/stacks/{name}/former-logs",
            "DELETE /v1/node/stacks/{name}/requests",
            "POST /v1/peer/*",
            "PUT /v1/peer/*",
            "DELETE /v1/peer/*",
            "POST /v1/networks/{name}/addresses",
            "DELETE /v1/networks/{name}/addresses",
            "POST /v1/volumes/{name}/copy",
            "PUT /v1/node/folders/archive",
            "POST /v1/node/folders/set-aside",
        ],
    ),
    (
        "a command that is drawn sends it, and no other request",
        &[
            "POST /v1/containers",
            "POST /v1/containers/run",
            "POST /v1/folders/move",
            "POST /v1/stacks/{name}/change",
            "POST /v1/stacks/{name}/run",
            "POST /v1/stacks/{name}/trash/erase",
            "POST /v1/node/trash/*",
            "PUT /v1/stacks/{name}/services/{service}",
            "POST /v1/stacks/{name}/renew",
            "POST /v1/stacks/{name}/work/{id}",
            "POST /v1/nodes/{id}",
            "POST /v1/tasks/{id}/move",
            "DELETE /v1/image",
            "POST /v1/node/volumes",
            "PUT /v1/node/volumes/{name}/archive",
            "POST /v1/networks",
            "POST /v1/volumes",
            "POST /v1/notifications*",
            "DELETE /v1/notifications/{name}",
            "POST /v1/secrets*",
            "DELETE /v1/secrets/{name}",
            "POST /v1/containers/{id}/networks",
            "DELETE /v1/containers/{id}/networks/{name}",
            "POST /v1/tasks/{id}/networks",
            "DELETE /v1/tasks/{id}/networks/{name}",
        ],
    ),
    (
        "is translated to a request of a command that is drawn",
        &[
            "POST /secrets/create",
            "POST /networks/create",
            "POST /networks/{id}/connect",
            "POST /networks/{id}/disconnect",
        ],
    ),
];

/// The options of drawn commands that sequences leave out, by reason. An entry is `COMMAND OPTION`; `*` stands for any command, or for all
/// options of one.
pub const LEFT_OUT_OPTIONS: &[(&str, &[&str])] = &[
    (
        "changes only what the command prints, asks or waits for",
        &[
            "* --format",
            "* --no-trunc",
            "* --wait",
            "* --wait-timeout",
            "* --detach",
            "* --yes",
            "* --quiet-pull",
            "* --quiet-build",
            "* --attach",
            "* --interactive",
            "up --no-attach",
            "up --attach-dependencies",
            "up --no-log-prefix",
            "up --no-color",
            "up --timestamps",
            "ci --report",
        ],
    ),
    (
        "is a setting of the new object, as a key of the stack file is; the samples of the keys stand for it",
        &[
            "container run *",
            "container create *",
            "run *",
            "volume create *",
            "network create *",
            "network connect *",
            "secret create *",
            "notify add *",
        ],
    ),
    ("needs a builder, or runs until its user ends it", &["ci --build", "up --build", "up --no-build", "up --watch"]),
    ("is the code of `--exit-code-from`", &["up --abort-on-container-exit", "up --abort-on-container-failure"]),
    (
        "sets how a container stops, which the model does not follow",
        &["* --signal", "container stop --timeout", "container restart --timeout"],
    ),
    ("sets the pace of an update", &["service update --update-parallelism", "service update --update-delay"]),
    (
        "only selects fewer objects, or names the usual ones",
        &["* --filter", "* --passphrase-file", "volume import --node"],
    ),
    ("only stops the orphans too, which `down` and `up` remove", &["kill --remove-orphans"]),
    ("gives up the invariant that a copy writes to no folder of its original", &["up --share-binds"]),
    ("changes the hosts themselves", &["node update *"]),
];

/// The options of drawn commands that have neither a template nor a reason, and the reasons that no option needs.
#[must_use]
pub fn ungenerated_options(files: &[File], lines: &[String]) -> Vec<String> {
    let page = files.iter().find(|file| file.path == "docs/commands.md").map_or("", |file| &file.text);
    let patterns = || LEFT_OUT_OPTIONS.iter().flat_map(|(_, patterns)| patterns.iter().copied());

    let (mut findings, mut needed) = (Vec::new(), BTreeSet::new());
    let (mut command, mut words) = ("", BTreeSet::new());
    for line in page.lines() {
        if line.starts_with('#') {
            command = line.trim_start_matches('#').strip_prefix(" orch ").unwrap_or_default();
            let drawn = lines.iter().filter(|line| !command.is_empty() && is_drawn_by(command, line));
            words = drawn.flat_map(|line| line.split(' ')).collect();
        }
        let Some((usage, _)) = line.strip_prefix("- `").and_then(|line| line.split_once('`')) else { continue };
        let names: Vec<&str> = usage.split([' ', ',', '[']).filter(|word| word.starts_with('-')).collect();
        let Some(option) = names.last() else { continue };
        if words.is_empty() || names.iter().any(|name| words.contains(name)) {
            continue;
        }

        let entries = [format!("{command} {option}"), format!("* {option}"), format!("{command} *")];
        match patterns().find(|pattern| entries.iter().any(|entry| entry == pattern)) {
            Some(pattern) => drop(needed.insert(pattern)),
            None => findings.push(format!("{command} {option}: add it to a template, or a reason to LEFT_OUT_OPTIONS")),
        }
    }
    findings
        .extend(patterns().filter(|it| !needed.contains(it)).map(|it| format!("{it}: a reason that is not needed")));
    findings
}

/// The commands without subcommands in docs/commands.md, which a test generates from the grammar.
#[must_use]
pub fn commands(files: &[File]) -> Vec<String> {
    let page = files.iter().find(|file| file.path == "docs/commands.md").map_or("", |file| &file.text);
    let all: Vec<&str> = page
        .lines()
        .filter_map(|line| line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(" orch "))
        .collect();
    // `config` is a command by itself, too.
    let is_group = |name: &str| name != "config" && all.iter().any(|other| other.starts_with(&format!("{name} ")));
    all.iter().filter(|name| !is_group(name)).map(|name| (*name).to_owned()).collect()
}

/// The routes of Docker's API that are not only read.
#[must_use]
pub fn docker_routes(files: &[File]) -> Vec<String> {
    let table = files.iter().find(|file| file.path == "cli/docker-socket/src/routes.rs").map_or("", |file| &file.text);
    let entries = table.lines().filter_map(|line| line.split_once(".route(\"")?.1.split_once('"'));
    let methods = |(path, handlers): (&str, &str)| {
        let used = ["post", "put", "delete"].into_iter().filter(|method| handlers.contains(&format!("{method}(")));
        used.map(|method| format!("{} {path}", method.to_uppercase())).collect::<Vec<_>>()
    };
    entries.flat_map(methods).collect()
}

/// Whether a line of a sequence runs this command, or calls this route.
fn is_drawn_by(entry: &str, line: &str) -> bool {
    let words: Vec<&str> = line.split(' ').skip(1).collect();
    let Some((method, path)) = entry.split_once(" /") else {
        let rest = words
            .iter()
            .skip_while(|word| word.starts_with(['-', '$']) || matches!(**word, "tools" | "auto" | "test.env"));
        let wanted = entry.split(' ');
        return matches!(line.split(' ').next(), Some("orch" | "alice"))
            && rest.take(wanted.clone().count()).copied().eq(wanted);
    };
    let called: Vec<&str> =
        words.get(1).and_then(|it| it.split('?').next()).unwrap_or_default().split('/').skip(1).collect();
    let is_alike = |(wanted, called): (&str, &&str)| wanted.starts_with('{') && *called != "prune" || wanted == *called;
    words.first() == Some(&method)
        && path.split('/').count() == called.len()
        && path.split('/').zip(&called).all(is_alike)
}

/// The entries that have neither a generator nor a reason, and the reasons that no entry needs.
#[must_use]
pub fn ungenerated(entries: &[String], lines: &[String], left_out: &[(&str, &[&str])]) -> Vec<String> {
    let patterns = || left_out.iter().flat_map(|(_, patterns)| patterns.iter().copied());
    let covers = |pattern: &str, entry: &str| {
        pattern.strip_suffix('*').map_or(pattern == entry, |start| entry.starts_with(start))
    };
    let (mut findings, mut needed) = (Vec::new(), BTreeSet::new());
    for entry in entries.iter().filter(|entry| !lines.iter().any(|line| is_drawn_by(entry, line))) {
        match patterns().find(|pattern| covers(pattern, entry)) {
            Some(pattern) => drop(needed.insert(pattern)),
            None => findings.push(format!(
                "{entry}: add a template to tests/src/sequence/generator.rs, or a reason to tests/src/tidy/generator.rs"
            )),
        }
    }
    findings
        .extend(patterns().filter(|it| !needed.contains(it)).map(|it| format!("{it}: a reason that is not needed")));
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_command_or_route_needs_a_generator_or_a_reason() {
        let owned = |texts: &[&str]| texts.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>();
        let entries =
            owned(&["down", "volume rm", "volume wipe", "DELETE /v1/volumes/{name}", "POST /v1/volumes/{name}/wipe"]);
        let lines = owned(&["orch -p $stack down", "orch volume rm $volume", "api DELETE /v1/volumes/$volume?force=1"]);
        let names = |left_out| {
            ungenerated(&entries, &lines, left_out)
                .iter()
                .map(|it| it[..it.find(':').unwrap()].to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(names(&[]), ["volume wipe", "POST /v1/volumes/{name}/wipe"]);
        assert_eq!(names(&[("why", &["volume w*", "POST *", "down"])]), ["down"]);
    }
}
