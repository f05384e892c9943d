//! The executable for a host's architecture: this one, or that of a release.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use orch_console::args::ReleaseSource;
use orch_console::exit::{Exit, Failure};
use orch_notice as notice;
use orch_oci::Digest;

const OWN_VERSION: &str = env!("CARGO_PKG_VERSION");
/// Ten times the size of a release's archive, and of its executable.
const MAX_FILE_BYTES: u64 = 500_000_000;
/// A download that gets no byte for this long has stalled.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// A build of orch.
pub(super) struct Executable {
    pub(super) version: String,
    pub(super) content: Vec<u8>,
    /// SHA-256, hexadecimal.
    pub(super) sum: String,
}

/// Reads each executable once.
pub(super) struct Executables {
    /// The folder or URL of a release, with its `SHA256SUMS`.
    release: Option<(String, String)>,
    read: BTreeMap<&'static str, Rc<Executable>>,
}

impl Executables {
    /// # Errors
    /// When the release has no list of checksums, or that lacks the signature of the key.
    pub(super) async fn open(source: &ReleaseSource) -> Result<Self> {
        let release = match &source.release {
            Some(place) => Some((place.clone(), checksums(place, source.key.as_deref()).await?)),
            None => None,
        };
        Ok(Self { release, read: BTreeMap::new() })
    }

    /// The executable for a machine, as `uname -m` names it.
    ///
    /// # Errors
    /// When there is none, or its checksum is wrong.
    pub(super) async fn get(&mut self, machine: &str) -> Result<Rc<Executable>> {
        let Some(architecture) = architecture(machine) else {
            return Err(Failure::new(
                Exit::Failed,
                format!("its architecture is {machine}; orch is built for amd64 and arm64"),
            )
            .into());
        };
        if let Some(known) = self.read.get(architecture) {
            return Ok(known.clone());
        }
        let own = self::architecture(std::env::consts::ARCH).unwrap_or(std::env::consts::ARCH);
        let release =
            self.release.as_ref().map(|(place, sums)| (place, Vec::from_iter(sums.lines().filter_map(Archive::parse))));
        // All hosts get one version.
        let is_own_version = release.iter().flat_map(|(_, all)| all).all(|archive| archive.version == OWN_VERSION);
        let listed = release
            .iter()
            .find_map(|(place, all)| Some((*place, all.iter().find(|archive| archive.architecture == architecture)?)));
        let (version, content) = match (listed, &release) {
            (Some((place, archive)), _) => (archive.version, archive.executable(&fetch(place, archive.name).await?)?),
            (None, Some((place, all))) if all.is_empty() || architecture != own || !is_own_version => {
                return Err(Failure::new(
                    Exit::Failed,
                    format!("its architecture is {architecture}, and {place} has no archive for that"),
                )
                .into());
            }
            (None, _) if architecture == own => {
                (OWN_VERSION, std::fs::read("/proc/self/exe").context("read this executable")?)
            }
            (None, _) => {
                return Err(Failure::new(
                    Exit::Failed,
                    format!("its architecture is {architecture}, and this orch is built for {own}"),
                )
                .hint("add `--release FOLDER|URL` with a release that has both")
                .into());
            }
        };
        let executable = Rc::new(Executable { version: version.to_owned(), sum: Digest::of(&content).hex(), content });
        Ok(self.read.entry(architecture).or_insert(executable).clone())
    }
}

fn architecture(machine: &str) -> Option<&'static str> {
    match machine {
        "x86_64" | "amd64" => Some("amd64"),
        "aarch64" | "arm64" => Some("arm64"),
        _ => None,
    }
}

/// An archive of a release, as `SHA256SUMS` lists it.
struct Archive<'s> {
    sum: &'s str,
    name: &'s str,
    version: &'s str,
    architecture: &'s str,
}

impl<'s> Archive<'s> {
    fn parse(line: &'s str) -> Option<Self> {
        let (sum, name) = line.trim_end().split_once(' ')?;
        let name = name.trim_start_matches([' ', '*']);
        let (version, architecture) = name.strip_prefix("orch-")?.strip_suffix(".tar.gz")?.split_once("-linux-")?;
        if name.contains('/') {
            return None;
        }
        Some(Self { sum, name, version, architecture })
    }

    /// Checks the bytes of the archive, and unpacks the executable.
    fn executable(&self, bytes: &[u8]) -> Result<Vec<u8>> {
        ensure!(
            Digest::of(bytes).hex() == self.sum,
            "{} does not have the checksum of SHA256SUMS; nothing was installed",
            self.name
        );
        let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(bytes));
        let is_wanted = |entry: &tar::Entry<'_, _>| entry.path().is_ok_and(|path| path.ends_with("bin/orch"));
        let entry = archive.entries()?.map_while(Result::ok).find(is_wanted);
        let mut content = Vec::new();
        entry
            .with_context(|| format!("{} has no bin/orch", self.name))?
            .take(MAX_FILE_BYTES)
            .read_to_end(&mut content)?;
        Ok(content)
    }
}

/// The `SHA256SUMS` of a release, as `deploy/sign` has signed it.
async fn checksums(place: &str, key: Option<&Path>) -> Result<String> {
    let sums = fetch(place, "SHA256SUMS").await?;
    if let Some(key) = key {
        let pem = std::fs::read_to_string(key).with_context(|| format!("read {}", key.display()))?;
        ensure!(orch_signature::key_digest(&pem).is_some(), "{} is no public key in PEM", key.display());
        let is_signed = orch_signature::is_of_key(&pem, &sums, &fetch(place, "SHA256SUMS.sig").await?);
        ensure!(is_signed, "SHA256SUMS of {place} is not signed with {}; nothing was installed", key.display());
    } else {
        orch_console::printer::say(notice::signature_not_checked());
    }
    Ok(String::from_utf8_lossy(&sums).into_owned())
}

/// A file of a release.
async fn fetch(place: &str, name: &str) -> Result<Vec<u8>> {
    let mut content = Vec::new();
    let read = async {
        if !place.starts_with("http://") && !place.starts_with("https://") {
            std::fs::File::open(Path::new(place).join(name))?.take(MAX_FILE_BYTES).read_to_end(&mut content)?;
            return Ok(());
        }
        let url = reqwest::Url::parse(&format!("{}/{name}", place.trim_end_matches('/')))?;
        let client = orch_https::client(&url, orch_https::host_roots()).redirect(reqwest::redirect::Policy::default());
        let mut response = client.read_timeout(READ_TIMEOUT).build()?.get(url).send().await?.error_for_status()?;
        while let Some(part) = response.chunk().await? {
            content.extend_from_slice(&part);
            ensure!(content.len() as u64 <= MAX_FILE_BYTES, "it is too large");
        }
        Ok(())
    };
    read.await.with_context(|| format!("cannot get {name} from {place}"))?;
    Ok(content)
}

/// Refuses to go back, and in a cluster to skip a version: only neighbours can run together.
pub(super) fn check_versions(present: &str, new: &str, is_cluster: bool) -> Result<(), Failure> {
    let numbers = |version: &str| -> [u64; 3] {
        let mut parts = version.split(|letter: char| !letter.is_ascii_digit()).map(|part| part.parse().unwrap_or(0));
        [(); 3].map(|()| parts.next().unwrap_or(0))
    };
    let from = numbers(present);
    let to = numbers(new);
    if to < from {
        return Err(Failure::new(Exit::Failed, format!("it runs orch {present}, which is newer than {new}"))
            .hint("run this command with the newer orch; an older one cannot read the upgraded state"));
    }
    if is_cluster && from[0] == to[0] && to[1] > from[1] + 1 {
        return Err(Failure::new(Exit::Failed, format!("it runs orch {present}, which cannot run beside {new}"))
            .hint(format!("upgrade to {}.{} first, with `--release`", from[0], from[1] + 1)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn checksums_count_only_with_the_signature_of_the_key() {
        orch_test_needs::program("openssl");
        let folder = tempfile::tempdir().unwrap();
        let script = concat!(
            "for name in own other; do openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out $name.key; ",
            "openssl pkey -in $name.key -pubout -out $name.pub; done; mkdir release; touch release/install.sh; '",
            env!("CARGO_MANIFEST_DIR"),
            "/../../deploy/sign' own.key release"
        );
        assert!(
            std::process::Command::new("sh").args(["-ec", script]).current_dir(&folder).status().unwrap().success()
        );
        let release = folder.path().join("release");
        let read = async |key: &str| {
            checksums(release.to_str().unwrap(), Some(&folder.path().join(key)))
                .await
                .map_err(|error| error.to_string())
        };
        assert!(read("own.pub").await.unwrap().contains("install.sh"));
        assert!(read("other.pub").await.unwrap_err().contains("is not signed with"));
        assert!(read("own.key").await.unwrap_err().contains("is no public key"));
        std::fs::write(release.join("SHA256SUMS"), "changed").unwrap();
        assert!(read("own.pub").await.unwrap_err().contains("is not signed with"));
        std::fs::remove_file(release.join("SHA256SUMS.sig")).unwrap();
        assert!(read("own.pub").await.unwrap_err().contains("cannot get SHA256SUMS.sig"));
    }

    #[test]
    fn cluster_goes_to_the_same_or_the_next_version() {
        let goes = |from, to| check_versions(from, to, true).is_ok();
        assert!(goes("0.2.0", "0.3.0") && goes("0.3.0", "0.3.0") && goes("0.9.4", "0.10.0") && goes("0.9.0", "1.0.0"));
        assert!(!goes("0.3.1", "0.3.0") && !goes("0.1.0", "0.3.0"));
        assert!(check_versions("0.1.0", "0.3.0", false).is_ok());
    }
}
