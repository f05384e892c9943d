//! The forms of the values of orch's own keys.

use serde_json::{Value, json};

use super::shape::{any_of, below, choice, flag, integer, list, mapping, of_types, one_or_list, table, text};
use crate::extension::{auto_update, egress, idle, ingress, job, lease, ready, replicate, schedule, snapshot};

/// `None` for a key that people do not write.
pub(super) fn value(key: &str) -> Option<Value> {
    let off = || json!({"enum": [false]});
    Some(match key {
        auto_update::KEY => {
            let keys = ["every", "cron", "time_zone", "login"].map(|name| (name, text()));
            any_of([text(), off(), table(key, keys, &[])])
        }
        egress::KEY => list(&text()),
        idle::KEY => any_of([text(), off()]),
        ingress::KEY => one_or_list(&any_of([text(), route()])),
        job::KEY => {
            let count = || integer(1, i64::MAX);
            table(key, [("max_concurrent", count()), ("deadline", text()), ("keep_runs", count())], &[])
        }
        lease::KEY => of_types(&["boolean", "string"]),
        ready::KEY => {
            let mut condition = table(key, [("tcp", one_or_list(&port())), ("http", text()), ("log", text())], &[]);
            condition["maxProperties"] = 1.into();
            any_of([choice(&["tcp"]), condition])
        }
        replicate::KEY => any_of([text(), off(), table(key, [("every", text()), ("max_loss", text())], &["every"])]),
        schedule::KEY => {
            let keys = [("cron", text()), ("time_zone", text()), ("overlap", choice(&["skip", "allow", "replace"]))];
            any_of([text(), table(key, keys, &["cron"])])
        }
        snapshot::KEY => snapshots(),
        snapshot::VOLUME_KEY => flag(),
        _ => return None,
    })
}

fn port() -> Value {
    integer(1, u16::MAX.into())
}

fn route() -> Value {
    let value = |key: &str| {
        let path = below(ingress::KEY, key);
        match key {
            "strip_path" | "sticky" | "compress" | "preflight" => flag(),
            "port" => port(),
            "protocol" => choice(&["http", "https", "h2c"]),
            "allow" | "deny" => one_or_list(&text()),
            ingress::PAGE_KEY => any_of([text(), table(&path, [("content", text())], &["content"])]),
            "headers" => mapping(&of_types(&["string", "integer", "boolean", "null"])),
            "tls" => {
                let secrets = ["certificate", "key"];
                any_of([choice(&["auto", "none"]), table(&path, secrets.map(|name| (name, text())), &secrets)])
            }
            "forward_auth" => {
                let headers = one_or_list(&text());
                let keys =
                    [("service", text()), ("stack", text()), ("port", port()), ("path", text()), ("headers", headers)];
                any_of([text(), table(&path, keys, &["service"])])
            }
            _ => text(),
        }
    };
    table(ingress::KEY, ingress::KEYS.map(|key| (key, value(key))), &["host"])
}

fn snapshots() -> Value {
    // An unset variable leaves nothing.
    let optional = || of_types(&["string", "null"]);
    let when = || any_of([optional(), table(snapshot::KEY, [("cron", text()), ("time_zone", text())], &["cron"])]);
    let count = || integer(0, i64::MAX);
    let periods = ["last", "hourly", "daily", "weekly", "monthly", "yearly"].map(|name| (name, count()));
    let keys = [
        ("before_up", flag()),
        ("schedule", when()),
        ("verify", when()),
        ("keep", any_of([count(), table(&below(snapshot::KEY, "keep"), periods, &[])])),
        ("max_pause", text()),
        ("repo", optional()),
        ("passphrase", optional()),
        ("credentials", optional()),
        // `orch config` prints the mapping, and `exclude`.
        ("include", any_of([list(&text()), mapping(&text())])),
        ("exclude", list(&text())),
    ];
    table(snapshot::KEY, keys, &[])
}
