//! `x-schedule`: when the runs of a job begin.

use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::cron::{self, Cron};
use crate::value::Data;

/// The key of a service.
pub const KEY: &str = "x-schedule";

/// What happens at a scheduled time while an earlier run is in progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overlap {
    /// The run is skipped.
    #[default]
    Skip,
    /// Both run.
    Allow,
    /// The earlier run is stopped first.
    Replace,
}

impl Overlap {
    /// The `overlap` in the value of the key, even if the rest is not valid: managers must agree on it, whichever time zones they know.
    pub(crate) fn of_schedule(value: &Data) -> Self {
        value.get("overlap").and_then(Data::as_text).and_then(Self::parse).unwrap_or_default()
    }

    fn parse(word: &str) -> Option<Self> {
        [Self::Skip, Self::Allow, Self::Replace].into_iter().find(|one| one.as_str() == word)
    }

    /// As in the stack file.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Skip => "skip",
            Self::Allow => "allow",
            Self::Replace => "replace",
        }
    }
}

/// The schedule of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The expression as in the file.
    pub text: String,
    /// The name of its time zone.
    pub time_zone: String,
    /// What happens while an earlier run is in progress.
    pub overlap: Overlap,
    cron: Cron,
    zone: TimeZone,
}

impl Schedule {
    pub(crate) fn parse(value: &Data) -> Result<Self, String> {
        let mut text = None;
        let mut time_zone = "UTC";
        let mut overlap = Overlap::default();
        match value {
            Data::Text(cron) => text = Some(cron),
            Data::Map(map) => {
                for (key, value) in map {
                    match (key.as_str(), value) {
                        ("cron", Data::Text(cron)) => text = Some(cron),
                        ("time_zone", Data::Text(name)) => time_zone = name,
                        ("overlap", Data::Text(word)) => {
                            overlap = Overlap::parse(word).ok_or("`overlap` is `skip`, `allow` or `replace`")?;
                        }
                        _ => return Err(format!("the keys are `cron`, `time_zone` and `overlap`, not `{key}`")),
                    }
                }
            }
            _ => {}
        }
        let text = text.ok_or("there is no cron expression")?;
        let cron = text.parse().map_err(|why| format!("`{text}` is no cron expression: {why}"))?;
        let zone = cron::time_zone(time_zone)
            .ok_or_else(|| format!("time zone `{time_zone}` is unknown; use a name such as `Europe/Berlin`"))?;
        Ok(Self { text: text.clone(), time_zone: time_zone.to_owned(), overlap, cron, zone })
    }

    /// The first scheduled time after this one; both in milliseconds since the epoch.
    #[must_use]
    pub fn next(&self, after: u64) -> Option<u64> {
        let after = Timestamp::from_millisecond(i64::try_from(after).ok()?).ok()?;
        self.cron.next(after, &self.zone).and_then(|next| u64::try_from(next.as_millisecond()).ok())
    }

    /// The days of the week that the expression allows; Sunday is 0.
    pub fn weekdays(&self) -> impl Iterator<Item = i8> {
        self.cron.weekdays()
    }

    /// The name of its time zone, in the letter case of the IANA database.
    #[must_use]
    pub fn iana_zone(&self) -> &str {
        self.zone.iana_name().unwrap_or(&self.time_zone)
    }

    /// The last scheduled time after `from` and up to `now`.
    #[must_use]
    pub fn last(&self, from: u64, now: u64) -> Option<u64> {
        std::iter::successors(self.next(from), |time| self.next(*time)).take_while(|time| *time <= now).last()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(entries: &[(&str, &str)]) -> Data {
        Data::Map(entries.iter().map(|(key, value)| ((*key).to_owned(), Data::Text((*value).to_owned()))).collect())
    }

    #[test]
    fn schedule_is_a_text_or_a_mapping() {
        let short = Schedule::parse(&Data::Text("@daily".to_owned())).unwrap();
        assert_eq!((short.time_zone.as_str(), short.overlap), ("UTC", Overlap::Skip));
        let long = [("cron", "0 2 * * *"), ("time_zone", "Europe/Berlin"), ("overlap", "replace")];
        let long = Schedule::parse(&map(&long)).unwrap();
        assert_eq!((long.next(0), long.overlap), (Some(3_600_000), Overlap::Replace), "02:00 in Berlin is 01:00 UTC");
        for wrong in [
            Data::Null,
            map(&[("time_zone", "UTC")]),
            map(&[("cron", "@daily"), ("time_zone", "Mars/Base")]),
            map(&[("cron", "@daily"), ("overlap", "queue")]),
            map(&[("cron", "@daily"), ("jitter", "5m")]),
        ] {
            assert!(Schedule::parse(&wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn last_time_is_the_latest_that_is_due() {
        let schedule = Schedule::parse(&Data::Text("*/10 * * * *".to_owned())).unwrap();
        let minute = 60_000;
        assert_eq!(schedule.last(5 * minute, 35 * minute), Some(30 * minute));
        assert_eq!(schedule.last(10 * minute, 20 * minute), Some(20 * minute), "a time that is due now");
        assert_eq!(schedule.last(10 * minute, 19 * minute), None);
    }
}
