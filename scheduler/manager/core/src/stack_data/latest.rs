//! Chooses the backup that `latest` stands for: the newest one, if it has the stack's present or lost data.
//!
//! A repository may have backups of several lineages under one stack: of volumes that were recreated, of a lost host, of a laptop.
//! The newest of all may be that of an empty volume, so a person chooses whenever more than one lineage can be meant.

use orch_spec::StoredTime;
use orch_spec::snapshot::time_text;

use crate::error::{DataFault, Refusal};
use crate::state::{KnownBackup, SnapshotPart, StackSnapshot, State};

/// The backups of one lineage that one cluster has sent, the oldest first.
struct Series<'b> {
    cluster: &'b str,
    backups: Vec<&'b StackSnapshot>,
}

impl<'b> Series<'b> {
    fn first(&self) -> &'b StackSnapshot {
        self.backups[0]
    }

    fn last(&self) -> &'b StackSnapshot {
        self.backups[self.backups.len() - 1]
    }
}

/// Whether two backups have the same data; `None` = they have no volume with a data ID in common.
pub(super) fn is_same_data(one: &StackSnapshot, other: &StackSnapshot) -> Option<bool> {
    let verdicts = one
        .parts
        .iter()
        .filter_map(|part| Some(part.origin()? == other.parts.iter().find(|twin| twin.name == part.name)?.origin()?));
    verdicts.reduce(|all, one| all && one)
}

/// Sorts the backups of a stack into series. Those of a stack copy have other volumes, and are left out, as are those of an erased stack.
fn series_of<'b>(state: &State, stack: &str, backups: &'b [(String, StackSnapshot)]) -> Vec<Series<'b>> {
    let mut all: Vec<Series<'b>> = Vec::new();
    for (cluster, backup) in backups {
        if backup.taker() != stack || state.is_before_erasure(stack, backup.created_at) {
            continue;
        }

        let continues =
            |series: &&mut Series<'b>| series.cluster == cluster && is_same_data(series.last(), backup) != Some(false);
        match all.iter_mut().rfind(continues) {
            Some(series) => series.backups.push(backup),
            None => all.push(Series { cluster, backups: vec![backup] }),
        }
    }
    all
}

impl State {
    /// The backup of a stack that `latest` stands for. Each comes with the ID of the cluster that has sent it, the oldest first.
    /// `trusts_present`: the data that the stack has now is the one that is meant.
    ///
    /// # Errors
    /// When several lineages fit, or a wrong clock hides which backup is the newest. The error names those that can be meant.
    pub fn latest_backup<'b>(
        &self,
        stack: &str,
        backups: &'b [(String, StackSnapshot)],
        trusts_present: bool,
        now_ms: u64,
    ) -> Result<Option<&'b StackSnapshot>, Refusal> {
        let all = series_of(self, stack, backups);
        let mut fitting: Vec<&Series<'b>> = all.iter().filter(|series| !self.is_continued(series, &all)).collect();

        let present = fitting.iter().copied().filter(|series| self.is_present(series));
        if let Some(current) = present.max_by_key(|series| series.cluster == self.cluster) {
            // Beside the present data, only older data that was not given up can be meant.
            fitting.retain(|other| {
                std::ptr::eq(*other, current)
                    || !trusts_present
                        && !self.is_given_up(stack, other, current)
                        && !self.is_present(other)
                        && other.first().created_at < current.first().created_at
            });
        }

        // A newer backup from elsewhere may have the present data, which a person has copied to another folder. Newer data of this cluster
        // has given way to a restore that a person has chosen.
        if !trusts_present
            && let Some(newest) = all.iter().max_by_key(|series| series.last().created_at)
            && newest.cluster != self.cluster
            && !fitting.iter().any(|series| std::ptr::eq(*series, newest))
        {
            fitting.push(newest);
        }

        if fitting.len() < 2 {
            return fitting.pop().map(|series| self.newest_of(stack, series, now_ms)).transpose();
        }
        let newest = fitting.iter().map(|series| self.describe_series(series)).collect::<Vec<_>>().join(", ");
        Err(DataFault::Lineages { stack: stack.to_owned(), newest }.into())
    }

    /// The last backup of a series. After a wrong clock, its time and the index of the log name different ones. So they do after a
    /// restore of the cluster, whose log then goes back. Only the cluster that has sent them can tell.
    fn newest_of<'b>(&self, stack: &str, series: &Series<'b>, now_ms: u64) -> Result<&'b StackSnapshot, Refusal> {
        let last = series.last();
        let backups = series.backups.iter().copied();
        let rival = if last.named > 0 {
            backups.max_by_key(|backup| backup.named)
        } else {
            // A backup of 0.4.0 has no index, and is in doubt only while its time has not come.
            backups.rev().find(|backup| StoredTime::exact(backup.created_at).read(now_ms).is_some())
        };
        let Some(rival) = rival.filter(|rival| !std::ptr::eq(*rival, last)) else { return Ok(last) };

        if series.cluster == self.cluster {
            // A push from a full disk leaves no record, but its snapshot.
            if self.is_recorded(stack, rival) || self.own_snapshot(stack, rival.created_at).is_some() {
                return Ok(rival);
            }

            // Only a log that has gone back lacks the index of a backup.
            let is_rival_refuted = rival.named == 0 || rival.named > self.index;
            if is_rival_refuted && self.is_recorded(stack, last) {
                return Ok(last);
            }
        }

        let [one, other] = [rival, last].map(|backup| format!("{} ({})", backup.name, time_text(backup.created_at)));
        Err(DataFault::UnknownOrder { stack: stack.to_owned(), one, other }.into())
    }

    /// Whether this cluster knows a backup as the newest one of a repository.
    fn is_recorded(&self, stack: &str, backup: &StackSnapshot) -> bool {
        let mut recorded = self.stack_backups.get(stack).into_iter().flat_map(|record| record.newest.values());
        recorded.any(|known| known.created_at == backup.created_at)
    }

    /// The snapshot that this cluster has taken of a stack at this time, by which a backup names its snapshot.
    pub(super) fn own_snapshot(&self, stack: &str, created_at: u64) -> Option<&StackSnapshot> {
        let mut own = self.snapshots.values().filter(|own| own.stack == stack && !own.is_imported);
        own.find(|own| own.created_at == created_at)
    }

    /// Whether a snapshot is older than a backup of its stack: by the log if both were taken here, and else by their times.
    pub fn is_older_than(&self, snapshot: &StackSnapshot, backup: &KnownBackup, now_ms: u64) -> bool {
        let index = |created_at: u64| {
            self.own_snapshot(&snapshot.stack, created_at).filter(|own| own.is_listed()).map(|own| own.named)
        };
        let time = |created_at: u64| StoredTime::exact(created_at).or_epoch(now_ms);

        match index(snapshot.created_at).zip(index(backup.created_at)) {
            Some((of_snapshot, of_backup)) => of_snapshot < of_backup,
            None => time(snapshot.created_at) < time(backup.created_at),
        }
    }

    /// Whether a new host continues the data of a lost one. If both have sent it at the same time, one is a drill.
    fn is_continued(&self, series: &Series<'_>, all: &[Series<'_>]) -> bool {
        all.iter().any(|next| {
            next.first().created_at > series.last().created_at
                && is_same_data(series.last(), next.first()) == Some(true)
                && (next.cluster == self.cluster || series.cluster != self.cluster)
        })
    }

    fn is_present(&self, series: &Series<'_>) -> bool {
        self.has_data_of(series.last()) == Some(true)
    }

    /// Whether the present data `current` is meant in the place of `other`: a restore has brought it, or it is out of reach. Otherwise the
    /// volumes may be empty ones, which have taken the place of the data that came before them.
    fn is_given_up(&self, stack: &str, other: &Series<'_>, current: &Series<'_>) -> bool {
        // Only the parts in which two lineages differ tell which is meant.
        let differs = |part: &&SnapshotPart| {
            !other.last().parts.iter().any(|twin| twin.name == part.name && twin.origin() == part.origin())
        };
        current.last().parts.iter().filter(differs).any(|part| match self.volumes.get(&part.name) {
            Some(volume) => volume.restored.is_some() || self.volume_trouble(volume, None).is_some(),
            None => self.known_folders(stack, &part.name).any(|(_, folder)| folder.restored.is_some()),
        })
    }

    /// Names the newest backup of a series, and whose data it has.
    fn describe_series(&self, series: &Series<'_>) -> String {
        let whose = if self.is_present(series) {
            "the present volumes"
        } else if series.cluster == self.cluster {
            "former volumes"
        } else {
            "another host or cluster"
        };
        format!("{} (of {whose}, {})", series.last().name, time_text(series.last().created_at))
    }
}

#[cfg(test)]
mod tests {
    use orch_stamp::{Claim, Expected};

    use super::*;
    use crate::state::Volume;

    /// A backup is `CLUSTER/DATA`, and is named by its place from 0. `present` is the data of the volume: `DATA`, or `DATA lost`.
    fn latest(backups: &str, present: &str) -> String {
        let mut state = State { cluster: "own".to_owned(), ..State::default() };
        if let Some(id) = present.split_whitespace().next() {
            let data = Some(Expected::new(id.to_owned(), Claim::Confirmed));
            let pinned = if present.ends_with("lost") { None } else { Some("node".into()) };
            let volume = Volume { data, pinned, ..Volume::default() };
            state.volumes.insert(String::new(), volume);
        }
        let backup = |(text, created_at): (&str, u64)| {
            let (cluster, data) = text.split_once('/').expect("it has both");
            let data = Some(data.to_owned()).filter(|it| !it.is_empty());
            let parts = vec![SnapshotPart { data, ..SnapshotPart::default() }];
            let name = created_at.to_string();
            (cluster.to_owned(), StackSnapshot { name, stack: "shop".into(), created_at, parts, ..Default::default() })
        };
        let backups: Vec<_> = backups.split_whitespace().zip(0..).map(backup).collect();
        match state.latest_backup("shop", &backups, false, 100) {
            Ok(found) => found.map_or("none".to_owned(), |it| it.name.clone()),
            Err(refusal) => format!("one of {}", refusal.to_string().matches("UTC").count()),
        }
    }

    #[test]
    fn backup_from_the_future_is_the_latest_only_if_it_was_sent_last() {
        const HOUR: u64 = 3_600_000;
        let backups = [1, 2, 10].map(|hour: u64| {
            let (name, created_at) = (hour.to_string(), hour * HOUR);
            ("own".to_owned(), StackSnapshot { name, stack: "shop".into(), created_at, ..Default::default() })
        });
        let latest = |sent_last: Option<usize>, hour: u64| {
            let mut state = State { cluster: "own".to_owned(), ..State::default() };
            let known = sent_last.map(|place| ("repo".to_owned(), KnownBackup::of(&backups[place].1)));
            state.stack_backups.entry("shop".to_owned()).or_default().newest.extend(known);
            state.latest_backup("shop", &backups, false, hour * HOUR).ok().flatten().map(|backup| backup.name.as_str())
        };

        assert_eq!(latest(Some(1), 3), Some("2"), "a clock was ahead");
        assert_eq!(latest(Some(1), 9), Some("2"), "its time has nearly come");
        assert_eq!(latest(Some(2), 3), Some("10"), "the clock is behind");
        assert_eq!(latest(None, 3), None, "a new host cannot tell");
        assert_eq!(latest(None, 0), Some("10"), "the clock is behind all of them");
    }

    #[test]
    fn backup_of_a_clock_that_was_behind_is_the_latest() {
        let backups = [(1, 9), (5, 3)].map(|(created_at, named): (u64, u64)| {
            let name = named.to_string();
            ("own".to_owned(), StackSnapshot { name, stack: "shop".into(), created_at, named, ..Default::default() })
        });
        let latest = |index: u64, recorded: Option<usize>, on_the_host: Option<usize>| {
            let mut state = State { cluster: "own".to_owned(), index, ..State::default() };
            let known = recorded.map(|place| ("repo".to_owned(), KnownBackup::of(&backups[place].1)));
            state.stack_backups.entry("shop".to_owned()).or_default().newest.extend(known);
            state.snapshots.extend(on_the_host.map(|place| ("id".to_owned(), backups[place].1.clone())));
            state.latest_backup("shop", &backups, false, 10).ok().flatten().map(|backup| backup.name.as_str())
        };

        assert_eq!(latest(20, Some(0), None), Some("9"));
        assert_eq!(latest(20, Some(1), Some(0)), Some("9"), "a full disk has taken no record of it");
        assert_eq!(latest(20, Some(1), None), None, "its snapshot is gone, too");
        assert_eq!(latest(5, Some(1), None), Some("3"), "the cluster was restored");
        assert_eq!(latest(20, None, None), None, "a new host cannot tell");
    }

    #[test]
    fn latest_is_the_newest_backup_of_the_data_that_is_meant() {
        for (case, backups, present, chosen) in [
            ("empty repository", "", "a", "none"),
            ("one lineage", "own/a own/a", "a", "1"),
            ("new host", "lost/a lost/a", "", "1"),
            ("new host with an empty volume", "lost/a", "b", "0"),
            ("that volume has a backup", "lost/a own/b", "b", "one of 2"),
            ("`down -v` and `up`", "own/a own/b", "b", "one of 2"),
            ("lost node", "own/a own/b own/b", "b lost", "2"),
            ("a laptop has the same stack", "own/a laptop/b", "a", "one of 2"),
            ("a new host cannot tell that", "lost/a laptop/b", "", "one of 2"),
            ("a drill sends backups", "own/a drill/a own/a drill/a", "a", "one of 2"),
            ("a drill has sent backups", "own/a drill/a own/a", "a", "2"),
            ("a new host cannot tell that either", "lost/a drill/a lost/a drill/a", "", "one of 2"),
            ("the second host is lost, too", "first/a second/a", "", "1"),
            ("backups of 0.2.0 come first", "lost/ lost/ lost/a", "", "2"),
        ] {
            assert_eq!(latest(backups, present), chosen, "{case}");
        }
    }
}
