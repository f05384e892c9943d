//! Filters of `image prune`: `until=`, `label=`, `label!=`, `dangling=`, as Docker's.

use std::collections::BTreeMap;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Timestamp};

/// Selects the unused images to remove.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PruneFilter {
    /// Also images that have a name.
    pub all: bool,
    /// Only images made before this time, milliseconds since the epoch.
    pub until: Option<i64>,
    /// Only images with all of these labels: a key, and its value unless any value matches.
    pub labels: Vec<(String, Option<String>)>,
    /// Only images without any of these.
    pub without_labels: Vec<(String, Option<String>)>,
}

/// An invalid filter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid filter {filter:?}: {reason}")]
pub struct FilterError {
    pub filter: String,
    pub reason: String,
}

impl PruneFilter {
    /// Parses filters as `--filter` takes them. `now`: milliseconds since the epoch.
    ///
    /// # Errors
    /// For a filter that does not exist, and for a time that is none.
    pub fn parse(all: bool, filters: &[impl AsRef<str>], now: i64) -> Result<Self, FilterError> {
        let mut parsed = Self { all, ..Self::default() };
        for filter in filters.iter().map(AsRef::as_ref) {
            let wrong = |reason: &str| FilterError { filter: filter.to_owned(), reason: reason.to_owned() };
            let label = |text: &str| match text.split_once('=') {
                Some((key, value)) => (key.to_owned(), Some(value.to_owned())),
                None => (text.to_owned(), None),
            };
            match filter.split_once('=') {
                Some(("label", text)) if !text.is_empty() => parsed.labels.push(label(text)),
                Some(("label!", text)) if !text.is_empty() => parsed.without_labels.push(label(text)),
                Some(("until", _)) if parsed.until.is_some() => return Err(wrong("until= is given twice")),
                Some(("until", text)) => {
                    let expected = "expected a duration such as 24h or 7d, or a time such as 2026-01-31T12:00:00";
                    parsed.until = Some(time(text, now).ok_or_else(|| wrong(expected))?);
                }
                Some(("dangling", "true" | "1")) => parsed.all = false,
                Some(("dangling", "false" | "0")) => parsed.all = true,
                _ => return Err(wrong("known filters are until=, label=, label!= and dangling=")),
            }
        }
        Ok(parsed)
    }

    /// Whether an image with this creation time and these labels matches.
    pub(super) fn matches(&self, created: Option<i64>, labels: &BTreeMap<String, String>) -> bool {
        let has = |(key, value): &(String, Option<String>)| {
            labels.get(key).is_some_and(|found| value.as_ref().is_none_or(|value| value == found))
        };
        // An image without a creation time may be recent.
        let is_old = self.until.is_none_or(|until| created.is_some_and(|created| created < until));
        is_old && self.labels.iter().all(has) && !self.without_labels.iter().any(has)
    }
}

/// A time, or a duration before now.
fn time(text: &str, now: i64) -> Option<i64> {
    if let Ok(span) = text.parse::<Span>() {
        let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
        return now.checked_sub(i64::try_from(duration.as_millis()).ok()?);
    }
    if let Ok(seconds) = text.parse::<i64>() {
        return seconds.checked_mul(1000);
    }
    if let Ok(time) = text.parse::<Timestamp>() {
        return Some(time.as_millisecond());
    }
    // Without a time zone, that of this machine.
    let local = text.parse::<DateTime>().ok()?.to_zoned_datetime(TimeZone::system()).ok()?;
    Some(local.timestamp().as_millisecond())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000_000;

    #[test]
    fn prune_filters_match_dockers() {
        let until = |text: &str| PruneFilter::parse(true, &[format!("until={text}")], NOW).map(|filter| filter.until);
        const HOUR: i64 = 3_600_000;
        for (text, expected) in [
            ("24h", NOW - 24 * HOUR),
            ("1h30m", NOW - HOUR * 3 / 2),
            ("7d", NOW - 7 * 24 * HOUR),
            ("2024-01-01T00:00:00Z", 1_704_067_200_000),
            ("2024-01-01T01:00:00+01:00", 1_704_067_200_000),
            ("1704067200", 1_704_067_200_000),
        ] {
            assert_eq!(until(text), Ok(Some(expected)), "{text}");
        }
        assert!(until("2024-01-01").unwrap().is_some());
        for wrong in ["until=soon", "until=", "label", "colour=red", "label="] {
            let error = PruneFilter::parse(true, &[wrong], NOW).unwrap_err().to_string();
            assert!(error.contains(wrong), "{error}");
        }
    }

    #[test]
    fn label_filters_need_all_included_and_no_excluded_labels() {
        let labels = BTreeMap::from([("a".to_owned(), "1".to_owned()), ("b".to_owned(), "2".to_owned())]);
        for (filters, expected) in [
            (&["label=a"][..], true),
            (&["label=a=1", "label=b"], true),
            (&["label=a=2"], false),
            (&["label=a", "label=c"], false),
            (&["label!=a"], false),
            (&["label!=a=2", "label!=c"], true),
            (&["label!=c", "label!=b=2"], false),
            (&["until=1h"], true),
            (&["until=72h"], false),
        ] {
            let filter = PruneFilter::parse(true, filters, NOW).unwrap();
            assert_eq!(filter.matches(Some(NOW - 24 * 3_600_000), &labels), expected, "{filters:?}");
        }
    }
}
