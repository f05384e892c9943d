//! The two stack files of a sequence, which the operator edits by switching features on and off.
//!
//! `shop` has a database, a web service, a job and a tool of a profile, and may have a migration, bind mounts and backups.
//! `blog` has the first two, may read the volume of `shop`, and may have no named volume itself. Either may keep its database in a folder,
//! publish ports, mount an external secret, and have a service `office` that guards one path of its site.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::probe::OUTSIDE_PORTS;
use super::samples;
use crate::machine::NEIGHBOUR;

/// The files that the database has in memory begin with this.
pub(super) const SAVED: &str = "saved-";
/// Its exit code after it has copied them to its data.
pub(super) const EXIT_AFTER_SAVE: i64 = 42;

/// Features that any file may begin with.
pub(super) const SETTINGS: &[&str] = &[
    "anonymous",
    "anonymous",
    "slow",
    "guarded",
    "egress",
    "before_up",
    "rolling",
    "start-first",
    "shares",
    "replicated",
    "migrated",
    "configured",
    "configured",
    "unnamed",
    "unnamed",
    "bad-tool",
    "own-users",
    "turns",
    "unwritten",
    "unwritten",
    "stepped",
    "named-after-host",
    "named-after-host",
    "saving",
    "saving",
    "saving",
    "calling-itself",
];
/// Features of a version that fails.
pub(super) const FAULTS: &[&str] = &["crash", "unhealthy", "bad-migration", "no-command"];
/// Writable bind mounts: `./files`, which snapshots include, and `./loose`, which they do not.
pub(super) const BINDS: [(&str, &str); 2] = [("included", "files"), ("bound", "loose")];
/// The folder that `configured` mounts read-only. Its file `version` changes with the stack file.
pub(super) const CONFIGURATION: &str = "conf";
/// The folders that `unwritten` mounts without `:ro`, by turns with each version. No container writes to them.
pub(super) const UNWRITTEN: [&str; 2] = ["settings-even", "settings-odd"];
/// With `named-after-host`, the database keeps its files in a folder with this prefix and its host name, as RabbitMQ does.
pub(super) const NODE_PREFIX: &str = "node-";
/// Each host of three has its own files in this folder.
pub(super) const DISK: &str = "disk";
/// Where `in-folder` keeps the database.
pub(super) const DATABASE_FOLDER: &str = "disk/postgres";
/// The external secret that `keyed` mounts. Its content is a number that grows with each update.
pub(super) const KEY: &str = "apikey";
/// The path that the service `office` guards.
pub(super) const GUARDED_PATH: &str = "/etc";
/// That of all repositories.
pub(super) const PASSPHRASE: &str = "passphrase";
/// Other edits.
pub(super) const CHANGES: &[&str] = &["renamed", "no-web", "two-webs", "mounted"];
/// Mistakes in the text of the file.
pub(super) const TYPOS: &[&str] = &["syntax", "nmae", "profile"];

/// The folders of the operator, with their stacks. `fix` is a worktree of `shop` with `ORCH_COPY` in its `.env`. The file of `blog` lies in a
/// folder that has the name of the other stack.
pub(super) const FOLDERS: [(&str, &str, &str); 3] =
    [("shop", "shop", "shop"), ("blog", "staging/shop", "blog"), ("fix", "fix", "shop-fix")];

/// A stack file.
#[derive(Debug, Clone)]
pub(super) struct StackFile {
    pub(super) name: &'static str,
    pub(super) version: u32,
    features: BTreeSet<String>,
    /// All features that it has ever had.
    history: BTreeSet<String>,
}

impl StackFile {
    pub(super) fn new(name: &'static str) -> Self {
        Self { name, version: 1, features: BTreeSet::new(), history: BTreeSet::new() }
    }

    /// `+FEATURE`, `-FEATURE`, or `version` for a new version of all services.
    pub(super) fn edit(&mut self, change: &str) {
        match change.split_at(1) {
            ("+", feature) => drop(self.features.insert(feature.to_owned())),
            ("-", feature) => drop(self.features.remove(feature)),
            _ => self.version += 1,
        }
        self.history.extend(self.features.iter().cloned());
    }

    pub(super) fn has_had(&self, feature: &str) -> bool {
        self.history.contains(feature)
    }

    pub(super) fn has_had_login(&self) -> bool {
        self.has_had("guarded") || self.has_had("own-users")
    }

    pub(super) fn has_had_port(&self, service: &str) -> bool {
        self.has_had(&format!("{service}-open")) || self.has_had(&format!("{service}-local"))
    }

    /// The port that `SERVICE-open` publishes on all addresses, and `SERVICE-local` on loopback.
    pub(super) fn port(&self, service: &str) -> u16 {
        (if service == "db" { 5432 } else { 8080 }) + u16::from(self.name == "blog")
    }

    fn publish(&self, name: &str, service: &mut Value) {
        if self.has(&format!("{name}-local")) {
            service["ports"] = json!([format!("127.0.0.1:{}:80", self.port(name))]);
        } else if self.has(&format!("{name}-open")) {
            service["ports"] = json!([format!("{}:80", self.port(name))]);
        }
    }

    /// The host name of its routes.
    pub(super) fn host(&self) -> String {
        format!("{}.test", self.name)
    }

    /// The mount of the database's files.
    fn data(&self) -> String {
        if self.has("in-folder") { format!("./{DATABASE_FOLDER}:/data") } else { format!("{}:/data", self.data_key()) }
    }

    pub(super) fn has(&self, feature: &str) -> bool {
        let is_of_shop = ["included", "bound", "scheduled", "migrated", "bad-migration", "own-users", "unwritten"]
            .contains(&feature);
        self.features.contains(feature) && if self.name == "shop" { feature != "unnamed" } else { !is_of_shop }
    }

    pub(super) fn has_typo(&self) -> bool {
        // Only `shop` has profiles.
        TYPOS.iter().any(|typo| self.has(typo) && (*typo != "profile" || self.name == "shop"))
    }

    fn has_migration(&self) -> bool {
        self.has("migrated") || self.has("bad-migration")
    }

    /// The key of the database's volume.
    pub(super) fn data_key(&self) -> &'static str {
        if self.has("renamed") { "pgdata" } else { "data" }
    }

    /// The services that `up` starts, and that keep running.
    pub(super) fn servers(&self) -> Vec<&'static str> {
        if self.has("no-web") { vec!["db"] } else { vec!["db", "web"] }
    }

    fn service(&self, command: &Value, volumes: &[String]) -> Value {
        let mut service = json!({
            "image": "busybox", "pull_policy": "never", "init": true, "restart": "no", "command": command,
            "environment": {"VERSION": self.version.to_string()}, "volumes": volumes,
        });
        // A cluster always updates in steps, and by default monitors each for five seconds.
        if self.has("rolling") || self.has("cluster") {
            let action = if self.has("rolling") { "rollback" } else { "pause" };
            service["deploy"] = json!({"update_config": {"monitor": "200ms", "failure_action": action}});
        }
        service
    }

    fn database(&self, anonymous: &[String]) -> Value {
        let mut volumes = [&[self.data()], anonymous].concat();
        if self.has("unnamed") {
            volumes = vec!["/anonymous".to_owned()];
        }
        volumes.extend((self.has("shares") && self.name == "blog").then(|| "shared:/shared:ro".to_owned()));
        volumes.extend(BINDS.iter().filter(|(feature, _)| self.has(feature)).map(|(_, it)| format!("./{it}:/{it}")));
        if self.has("unwritten") {
            volumes.push(format!("./{}:/settings", UNWRITTEN[self.version as usize % UNWRITTEN.len()]));
        }

        // As etcd and Kafka do, before they are ready. A sample may take the name or the network away.
        let calls_itself = self.has("calling-itself") && self.features.iter().all(|it| !it.starts_with("db:"));
        let start = if calls_itself { "until wget -qO/dev/null db/etc/passwd; do sleep 0.1; done" } else { "sleep 1" };
        let run = if self.has("saving") {
            let save = format!("cp /dev/shm/{SAVED}* /data/ && exit {EXIT_AFTER_SAVE}; exit 143");
            format!("trap '{save}' TERM; sleep infinity & wait $$!")
        } else {
            "exec sleep infinity".to_owned()
        };
        let mut script = format!("rm -f /up; httpd; ({start}; touch /up) & {run}");
        if self.has("named-after-host") {
            // A sample may set a name of its own.
            let has_default_name = "hostname | grep -Eqx '[0-9a-f]{12}'";
            script = format!("{has_default_name} && mkdir -p /data/{NODE_PREFIX}$$(hostname); {script}");
        }

        let mut db = self.service(&json!(["sh", "-c", script]), &volumes);
        if self.has("stepped") {
            db["pre_start"] = json!([{"command": ["true"]}]);
        }
        self.publish("db", &mut db);
        if self.has("slow") || self.has("unhealthy") || calls_itself {
            let (test, retries) = if self.has("unhealthy") { ("false", 2) } else { ("test -e /up", 1000) };
            db["healthcheck"] = json!({"test": test, "interval": "200ms", "retries": retries});
        }
        // No other service brings this image to a host.
        if self.has("own-image") {
            db["image"] = json!("database");
        }
        if self.has("replicated") {
            db["deploy"]["x-stop-after-disconnect"] = json!("5s");
        }
        db
    }

    fn web(&self, anonymous: &[String]) -> Value {
        let command = if self.has("crash") { json!(["false"]) } else { json!(["httpd", "-f"]) };
        let mut web = self.service(&command, anonymous);
        // That image has none either, so no container can be created.
        if self.has("no-command") {
            (web["image"], web["command"]) = (json!("solo"), Value::Null);
        }
        if self.has("configured") {
            web["volumes"] = json!([anonymous, &[format!("./{CONFIGURATION}:/{CONFIGURATION}:ro")]].concat());
            web["labels"] = json!({CONFIGURATION: self.version.to_string()});
        }
        let condition = if self.has("slow") || self.has("unhealthy") { "service_healthy" } else { "service_started" };
        web["depends_on"] = json!({"db": {"condition": condition}});
        if self.has_migration() {
            web["depends_on"]["migrate"] = json!({"condition": "service_completed_successfully"});
        }
        web["x-ingress"] = json!([{"host": self.host(), "tls": "none"}]);
        self.publish("web", &mut web);
        if self.has("guarded") || self.has("own-users") {
            web["x-ingress"][0]["basic_auth"] = json!("users");
        }
        if self.has("egress") {
            let outlet = self.has("outlet").then(|| format!("{NEIGHBOUR}:{}", OUTSIDE_PORTS[0]));
            web["x-egress"] = json!(Vec::from_iter(outlet));
        }
        if self.has("start-first") {
            web["deploy"]["update_config"]["order"] = json!("start-first");
            web["deploy"]["update_config"]["monitor"] = json!("200ms");
        }
        if self.has("two-webs") {
            web["deploy"]["replicas"] = json!(2);
        }
        web
    }

    /// The options of a volume that is a file system of its own, and so hides the files of an earlier one.
    fn driver_options(&self) -> Value {
        if self.has("mounted") { json!({"type": "tmpfs", "device": "tmpfs"}) } else { json!({}) }
    }

    /// Its text. JSON is YAML.
    pub(super) fn text(&self, repository: &str) -> String {
        let anonymous = Vec::from_iter(self.has("anonymous").then(|| "/anonymous".to_owned()));
        let (key, mut file) = (self.data_key(), json!({"services": {"db": self.database(&anonymous)}}));
        match self.has("nmae") {
            false => file["name"] = json!(self.name),
            true if self.version.is_multiple_of(2) => file["name"] = json!([self.name]),
            true => file["nmae"] = json!(self.name),
        }
        file["volumes"][key] = json!({"driver_opts": self.driver_options()});
        if self.has("replicated") && !self.has("mounted") {
            file["volumes"][key]["x-replicate"] = json!("2s");
        }
        if !self.has("no-web") {
            file["services"]["web"] = self.web(&anonymous);
        }
        if self.has("office") {
            let route = json!({"host": self.host(), "path": GUARDED_PATH, "tls": "none", "basic_auth": "users"});
            file["services"]["office"] = self.service(&json!(["httpd", "-f"]), &[]);
            file["services"]["office"]["x-ingress"] = json!([route]);
        }
        if self.has("own-users") {
            file["secrets"] = json!({"users": {"file": "./users1"}});
        } else if self.has("guarded") || self.has("office") {
            file["secrets"] = json!({"users": {"external": true}});
        }
        if self.has("before_up") {
            file["x-snapshots"]["before_up"] = json!(true);
        }
        if self.has("included") {
            file["x-snapshots"]["include"] = json!(["./files"]);
        }
        if self.has("scheduled") {
            file["secrets"]["backup"] = json!({"file": "./passphrase"});
            for (key, value) in [("schedule", "5s"), ("repo", repository), ("passphrase", "backup")] {
                file["x-snapshots"][key] = json!(value);
            }
            file["x-snapshots"]["keep"] = json!(1);
        }
        if self.has_migration() {
            let command = json!([if self.has("bad-migration") { "false" } else { "true" }]);
            file["services"]["migrate"] = self.service(&command, &[]);
        }
        if self.name == "shop" {
            let data = self.data();
            file["services"]["seed"] = self.service(&json!(["true"]), std::slice::from_ref(&data));
            file["services"]["seed"]["deploy"] = json!({"mode": "replicated-job"});
            if self.has("turns") {
                let seed = &mut file["services"]["seed"];
                (seed["deploy"]["replicas"], seed["x-job"]) = (json!(2), json!({"max_concurrent": 1}));
                if self.has_migration() {
                    seed["depends_on"] = json!({"migrate": {"condition": "service_completed_successfully"}});
                }
            }
            let command =
                if self.has("crash") || self.has("bad-tool") { json!(["false"]) } else { json!(["sleep", "0.1"]) };
            file["services"]["tool"] = self.service(&command, &[data]);
            file["services"]["admin"] = self.service(&json!(["sleep", "infinity"]), &["tools:/tools".to_owned()]);
            let profiles = if self.has("profile") { "profile" } else { "profiles" };
            file["services"]["tool"][profiles] = json!(["danger"]);
            file["services"]["admin"][profiles] = json!(["tools"]);
            file["volumes"]["tools"] = json!({});
        } else if self.has("shares") {
            file["volumes"]["shared"] = json!({"external": true, "name": "shop_data"});
        }
        if self.has("keyed") {
            file["secrets"][KEY] = json!({"external": true});
            for name in ["db", "seed", "tool"] {
                if let Some(service) = file["services"].get_mut(name) {
                    service["secrets"] = json!([KEY]);
                }
            }
        }
        format!("{}{}\n", samples::text_with(file, self.features.iter()), if self.has("syntax") { "]" } else { "" })
    }

    /// Its database alone, as a caller of the API sends it.
    pub(super) fn for_api(&self) -> Value {
        let key = self.data_key();
        let mount = |name: Option<&str>, target| json!({"source": {"volume": {"name": name, "nocopy": false, "labels": {}}}, "target": target});
        let mut mounts = vec![mount(Some(key), "/data")];
        mounts.extend(self.has("anonymous").then(|| mount(None, "/anonymous")));
        let db = json!({"image": "busybox", "init": true, "command": ["sleep", "infinity"], "volumes": mounts});
        let volume = json!({"name": format!("{}_{key}", self.name), "driver_opts": self.driver_options()});
        let mut spec = json!({"name": self.name, "services": {"db": db}, "volumes": {key: volume}});
        if self.has("before_up") {
            spec["extensions"] = json!({"x-snapshots": {"map": {"before_up": {"bool": true}}}});
        }
        spec
    }
}
