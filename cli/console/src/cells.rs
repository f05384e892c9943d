//! States, IDs and times as listings show them.

use orch_spec::task::TaskState;

/// Name of a state, as in JSON.
pub fn state_name(state: TaskState) -> String {
    serde_json::to_value(state).ok().and_then(|v| v.as_str().map(str::to_owned)).unwrap_or_default()
}

/// The first twelve digits of an ID.
pub fn short(id: &str, full: bool) -> String {
    let digits = id.strip_prefix("sha256:").unwrap_or(id);
    if full { id.to_owned() } else { digits.chars().take(12).collect() }
}

/// The word for the state of a container. The API counts a sleeping one as running.
pub fn shown_state(state: TaskState, is_sleeping: bool) -> String {
    if is_sleeping && state == TaskState::Running { "sleeping".to_owned() } else { state_name(state) }
}

/// `2 minutes ago`, from milliseconds since the epoch.
pub fn ago(then: Option<u64>) -> String {
    let Some(then) = then else { return String::new() };
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map(|d| d.as_millis()).unwrap_or(0);
    match orch_spec::StoredTime::of(then).age_ms(u64::try_from(now).unwrap_or(u64::MAX)) {
        Some(age_ms) => format!("{} ago", span(age_ms / 1000)),
        None => "in the future".to_owned(),
    }
}

/// Seconds in their largest unit, such as `3 days`.
pub fn span(seconds: u64) -> String {
    let (number, unit) = match seconds {
        0..60 => (seconds, "second"),
        60..3600 => (seconds / 60, "minute"),
        3600..86_400 => (seconds / 3600, "hour"),
        _ => (seconds / 86_400, "day"),
    };
    format!("{number} {unit}{}", if number == 1 { "" } else { "s" })
}

/// Milliseconds since the epoch as RFC 3339, always with three digits, so that times sort as text; empty for none.
pub fn timestamp(millis: Option<u64>) -> String {
    millis
        .and_then(|ms| jiff::Timestamp::from_millisecond(i64::try_from(ms).ok()?).ok())
        .map(|t| format!("{t:.3}"))
        .unwrap_or_default()
}

/// A time in RFC 3339 as milliseconds since the epoch.
pub fn milliseconds(time: &str) -> Option<u64> {
    u64::try_from(time.parse::<jiff::Timestamp>().ok()?.as_millisecond()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_sort_as_text() {
        let times = [1_000, 1_100, 1_120, 1_123, 2_000].map(|ms| timestamp(Some(ms)));
        assert_eq!(times[1], "1970-01-01T00:00:01.100Z");
        assert!(times.is_sorted(), "{times:?}");
    }
}
