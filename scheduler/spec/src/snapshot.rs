//! Snapshots of a stack's data: their names and causes, and the keys `x-snapshots` and `x-snapshot`.

mod mounts;
mod retention;

use std::collections::BTreeMap;

use jiff::Timestamp;
pub use mounts::move_included;
pub(crate) use mounts::replace_included;
pub use retention::Keep;
use serde::{Deserialize, Serialize};

use crate::model::{Data, Duration, StackSpec, VolumeSpec};
use crate::node::{Node, Value};
use crate::problem::{Problem, Report};
use crate::schedule::Schedule;
use crate::{bind, code};

/// The key at the top of a stack file.
pub const KEY: &str = "x-snapshots";
/// The key of a volume.
pub const VOLUME_KEY: &str = "x-snapshot";
/// In place of a name: the running original.
pub const NOW: &str = "now";
/// In place of a name: the newest backup of the stack's data.
pub const LATEST: &str = "latest";
/// The longest pause unless one is named, milliseconds: most clients of a database wait that long.
pub const DEFAULT_MAX_PAUSE_MS: u64 = 10_000;
/// The longest pause that can be named, milliseconds.
pub const MAX_PAUSE_MS: u64 = 3_600_000;
/// The shortest interval of a schedule, milliseconds.
const MIN_INTERVAL_MS: u64 = 5_000;
/// A name is a tag in a repository and a column of a table.
const MAX_NAME_BYTES: usize = 128;

/// Why a snapshot was taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// `snapshot create`.
    #[default]
    Manual,
    /// `up --snapshot`.
    Up,
    /// It has the data that a restore has replaced.
    Restore,
    /// The schedule of `x-snapshots`.
    Schedule,
    /// It has the data of a node that a failover has left.
    Failover,
}

impl Cause {
    /// Its name in answers.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Manual => "manual",
            Self::Up => "up",
            Self::Restore => "restore",
            Self::Schedule => "schedule",
            Self::Failover => "failover",
        }
    }

    /// The name of a snapshot that has none of its own, at a time in milliseconds since the epoch.
    pub fn default_name(self, time: u64) -> String {
        format!("{}-{}", self.as_str(), timestamp(time).strftime("%Y%m%d-%H%M%S"))
    }
}

fn timestamp(time: u64) -> Timestamp {
    i64::try_from(time).ok().and_then(|time| Timestamp::from_millisecond(time).ok()).unwrap_or_default()
}

/// A time in milliseconds since the epoch, for messages.
pub fn time_text(time: u64) -> String {
    timestamp(time).strftime("%F %T UTC").to_string()
}

/// Checks the name of a snapshot.
///
/// # Errors
/// Why it is not valid.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_plain = |letter: u8| letter.is_ascii_lowercase() || letter.is_ascii_digit() || b".-_".contains(&letter);
    if name == NOW {
        return Err(format!("a snapshot cannot be called `{NOW}`: `up --from {NOW}` means the running stack"));
    }
    if name.is_empty() || name.len() > MAX_NAME_BYTES || !name.bytes().all(is_plain) {
        return Err(format!(
            "invalid name of a snapshot {name:?}: use up to {MAX_NAME_BYTES} lower-case letters, digits, `.`, `-` and `_`"
        ));
    }
    Ok(())
}

/// When snapshots are taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum When {
    /// At this interval, milliseconds.
    Every(u64),
    /// At the times of a cron expression.
    At(Box<Schedule>),
}

impl When {
    fn parse(value: &Data) -> Result<Self, String> {
        match milliseconds(value) {
            Some(ms) if ms < MIN_INTERVAL_MS => Err("the shortest interval is `5s`".to_owned()),
            Some(ms) => Ok(Self::Every(ms)),
            None if value.get("overlap").is_some() => Err("`overlap` is a key of jobs".to_owned()),
            None => Ok(Self::At(
                Schedule::parse(value).map_err(|why| format!("{why}; or write a time, such as `1h`"))?.into(),
            )),
        }
    }

    /// The time that follows another one, in milliseconds since the epoch.
    pub fn after(&self, time: u64) -> Option<u64> {
        match self {
            Self::Every(interval) => Some(time.saturating_add(*interval)),
            Self::At(schedule) => schedule.next(time),
        }
    }
}

/// The value of `x-snapshots`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// Each `up` acts as `up --snapshot`.
    pub before_up: bool,
    /// When snapshots are taken without a command.
    pub schedule: Option<When>,
    /// When the newest backup is verified without a command.
    pub verify: Option<When>,
    /// Which scheduled snapshots stay.
    pub keep: Keep,
    /// The longest pause, milliseconds.
    pub max_pause_ms: Option<u64>,
    /// The repository.
    pub repo: Option<String>,
    /// The key of the secret with its passphrase.
    pub passphrase: Option<String>,
    /// The key of the secret with the `AWS_` variables.
    pub credentials: Option<String>,
    /// The folders of the host that snapshots have, by their keys there. The loader makes this of a list.
    pub include: BTreeMap<String, String>,
    /// The sources of the bind mounts that have `x-snapshot: false`. The loader lists them here, because a mount keeps no such key.
    pub exclude: Vec<String>,
}

/// A time in milliseconds.
pub(crate) fn milliseconds(value: &Data) -> Option<u64> {
    let Data::Text(text) = value else { return None };
    u64::try_from(text.parse::<Duration>().ok()?.as_millis()).ok()
}

impl Policy {
    /// Reads the value of the key, without the mistakes that the loader has reported.
    pub fn new(value: &Data) -> Self {
        let mut policy = Self::default();
        if let Data::Map(map) = value {
            map.iter().for_each(|(key, value)| drop(policy.set(key, value)));
        }
        policy
    }

    fn set(&mut self, key: &str, value: &Data) -> Result<(), String> {
        let text = || match value {
            Data::Text(text) if !text.is_empty() => Ok(Some(text.clone())),
            // What an unset variable leaves.
            Data::Text(_) | Data::Null => Ok(None),
            _ => Err("it must be a text".to_owned()),
        };
        match key {
            "before_up" => self.before_up = boolean(value).ok_or("write `true` or `false`")?,
            "schedule" | "verify" if text() == Ok(None) => {}
            "schedule" => self.schedule = Some(When::parse(value)?),
            "verify" => self.verify = Some(When::parse(value)?),
            "keep" => self.keep = Keep::parse(value)?,
            "max_pause" => {
                let time = milliseconds(value).filter(|ms| (1..=MAX_PAUSE_MS).contains(ms));
                self.max_pause_ms = Some(time.ok_or("write a time up to `1h`, such as `10s`")?);
            }
            "repo" => self.repo = text()?,
            "passphrase" => self.passphrase = text()?,
            "credentials" => self.credentials = text()?,
            "include" => self.include = mounts::folders(value).ok_or("write a list of bind mounts and volumes")?,
            "exclude" => self.exclude = texts(value).ok_or("write a list of paths")?,
            _ => {
                let keys = "`before_up`, `schedule`, `keep`, `max_pause`, `include`, `verify`, `repo`, `passphrase` and `credentials`";
                return Err(format!("the keys are {keys}"));
            }
        }
        Ok(())
    }

    /// The keys of the secrets that it names.
    pub fn secrets(&self) -> impl Iterator<Item = &str> {
        self.passphrase.iter().chain(&self.credentials).map(String::as_str)
    }
}

fn texts(value: &Data) -> Option<Vec<String>> {
    let Data::List(items) = value else { return None };
    items.iter().map(|item| if let Data::Text(text) = item { Some(text.clone()) } else { None }).collect()
}

/// A variable makes a text of it.
fn boolean(value: &Data) -> Option<bool> {
    match value {
        Data::Bool(value) => Some(*value),
        Data::Text(text) => text.parse().ok(),
        _ => None,
    }
}

/// Whether a repository is a folder, and not at a server.
pub fn is_folder(repo: &str) -> bool {
    repo.split_once(':').is_none_or(|(scheme, _)| !scheme.bytes().all(|letter| letter.is_ascii_alphanumeric()))
}

/// Whether two texts name one repository.
pub fn same_repo(one: &str, other: &str) -> bool {
    std::path::Path::new(one) == std::path::Path::new(other)
}

impl StackSpec {
    /// Its `x-snapshots`.
    pub fn snapshot_policy(&self) -> Policy {
        self.extensions.get(KEY).map(Policy::new).unwrap_or_default()
    }
}

impl VolumeSpec {
    /// The folder of the host that it stands for, with `o: bind`.
    pub fn bound_folder(options: &BTreeMap<String, String>) -> Option<&String> {
        options.get("device").filter(|_| options.get("o").is_some_and(|it| mounts::is_bind(it)))
    }

    /// Whether snapshots leave it out.
    pub fn is_excluded(&self) -> bool {
        self.extensions.get(VOLUME_KEY).and_then(boolean) == Some(false)
    }
}

/// Checks both keys, and makes the folder of the repository absolute.
pub(crate) fn check(report: &mut Report, tree: &mut Node, folder: &str) {
    let error = |text: String, node: &Node| Problem::error(code::BAD_VALUE, text).at(node.span, "");
    for (key, entry) in tree.get("volumes").into_iter().flat_map(Node::entries) {
        for (wrong, right) in [(KEY, VOLUME_KEY), ("x-replicas", "x-replicate"), ("x-replica", "x-replicate")] {
            let Some(node) = entry.node.get(wrong) else { continue };
            let text = format!("volume `{key}`: `{wrong}` has no effect; orch's key is `{right}`");
            report.add(Problem::warning(code::NOT_CARRIED_OUT, text).at(node.span, ""));
        }
        if let Some(node) = entry.node.get(VOLUME_KEY).filter(|node| boolean(&bind::data(node)).is_none()) {
            report.add(error(format!("volume `{key}`: `{VOLUME_KEY}` is `true` or `false`"), node));
        }
    }
    mounts::list_excluded(report, tree, folder);
    mounts::resolve_included(report, tree, folder);
    let Some(node) = tree.some(KEY) else { return };
    if node.as_map().is_none() {
        return report
            .add(error(format!("`{KEY}` must be a mapping"), node).hint("write `x-snapshots: {schedule: 1h}`"));
    }
    let mut policy = Policy::default();
    for (key, entry) in node.entries() {
        if let Err(why) = policy.set(key, &bind::data(&entry.node)) {
            report.add(error(format!("`{KEY}.{key}` is not valid: {why}"), &entry.node));
        }
    }
    for (key, secret) in [("passphrase", &policy.passphrase), ("credentials", &policy.credentials)] {
        let is_unknown = |secret: &&String| tree.get("secrets").and_then(|all| all.get(secret)).is_none();
        if let Some(at) = secret.as_ref().filter(is_unknown).and(node.get(key)) {
            // The value may be the passphrase itself.
            report.add(error(format!("`{KEY}.{key}` must be the name of a secret of this file"), at));
        }
    }
    if let Some(at) =
        node.get("verify").filter(|_| policy.verify.is_some() && (policy.schedule.is_none() || policy.repo.is_none()))
    {
        let text = format!("`{KEY}.verify` has no effect without `schedule` and `repo`");
        report.add(Problem::warning(code::NOT_CARRIED_OUT, text).at(at.span, ""));
    }
    let Some((repo, at)) = policy.repo.as_ref().zip(node.get("repo")) else { return };
    let needs =
        |key: &str| error(format!("`{KEY}`: a schedule with this `repo` needs `{key}`, the name of a secret"), at);
    if !is_folder(repo) && !repo.starts_with("s3:") {
        report.add(error(format!("`{KEY}.repo` is a folder or `s3:https://HOST/BUCKET/PREFIX`"), at));
    } else if policy.schedule.is_some() && policy.passphrase.is_none() {
        report.add(needs("passphrase"));
    } else if policy.schedule.is_some() && !is_folder(repo) && policy.credentials.is_none() {
        report.add(needs("credentials"));
    }
    if let Some(at) = tree.get_mut(KEY).and_then(|node| node.get_mut("repo")).filter(|_| is_folder(repo)) {
        at.value = Value::Text(crate::paths::join(folder, repo).into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_name_has_the_time_in_utc() {
        assert_eq!(Cause::Up.default_name(1_799_054_100_000), "up-20270104-091500");
        assert_eq!(check_name("seed-1.2_a"), Ok(()));
        assert!(["", "now", "A", "a b", "a/b"].iter().all(|name| check_name(name).is_err()));
    }

    #[test]
    fn repository_with_a_scheme_is_no_folder() {
        assert!(["/a", ".seed", "a/b:c", "./s3:x"].into_iter().all(is_folder));
        assert!(!["s3:host/bucket", "sftp:a"].into_iter().any(is_folder));
    }
}
