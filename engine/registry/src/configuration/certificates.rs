//! `/etc/docker/certs.d/<host:port>/` and its like below `/etc/containers`: `*.crt` are CAs, `x.cert` and `x.key` the
//! client's own certificate.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use orch_notice::{self as notice, Notice};

use crate::tls::Trust;

/// The certificates in the folders of `root`, by host, and the problems found.
pub(crate) fn read(root: &Path, hosts: &mut BTreeMap<String, Trust>, warnings: &mut Vec<Notice>) {
    for folder in entries(root) {
        let Some(name) = folder.file_name().and_then(|name| name.to_str()) else { continue };
        let trust = hosts.entry(crate::login::canonical_host(name)).or_default();
        for file in entries(&folder) {
            match file.extension().and_then(|extension| extension.to_str()) {
                Some("crt") => trust.authorities.push(file),
                Some("cert") => match file.with_extension("key") {
                    key if key.is_file() => trust.identity = Some((file, key)),
                    key => warnings.push(notice::client_key_missing(&file.display(), &key.display())),
                },
                Some("key") if !file.with_extension("cert").is_file() => {
                    warnings.push(notice::client_certificate_missing(&file.display()));
                }
                _ => {}
            }
        }
    }
}

/// A folder's entries in the order of their names; none when it cannot be read.
pub(crate) fn entries(folder: &Path) -> Vec<PathBuf> {
    let mut entries: Vec<PathBuf> =
        std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    entries.sort();
    entries
}
