//! `rate_limit` of a route: how many requests one client may send.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The units of a period, with their seconds.
const UNITS: [(&str, u32); 3] = [("s", 1), ("m", 60), ("h", 3600)];

/// So many requests in one period. A client may send them all at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RateLimit {
    requests: NonZeroU32,
    seconds: u32,
}

impl RateLimit {
    /// The time after which a client may send all its requests again.
    pub fn period(self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }

    /// The time after which a client may send one more request.
    pub fn interval(self) -> Duration {
        self.period() / self.requests.get()
    }
}

impl FromStr for RateLimit {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str =
            "`rate_limit` is a number of requests for each second, minute or hour: `20/s`, `100/m` or `5/h`";
        let (requests, unit) = text.split_once('/').ok_or(FORM)?;
        let (_, seconds) = UNITS.into_iter().find(|(name, _)| *name == unit).ok_or(FORM)?;
        Ok(Self { requests: requests.parse().map_err(|_| FORM)?, seconds })
    }
}

impl fmt::Display for RateLimit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = UNITS.into_iter().find(|(_, seconds)| *seconds == self.seconds).map_or("s", |(name, _)| name);
        write!(formatter, "{}/{unit}", self.requests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_has_a_count_above_zero_and_one_unit() {
        for (text, interval_ms) in [("20/s", 50), ("100/m", 600), ("5/h", 720_000)] {
            let limit: RateLimit = text.parse().unwrap();
            assert_eq!((limit.to_string().as_str(), limit.interval().as_millis()), (text, interval_ms));
        }
        for text in ["", "20", "0/s", "-1/s", "1.5/s", "20/d", "20/10s", "4294967296/s"] {
            assert!(text.parse::<RateLimit>().is_err(), "{text}");
        }
    }
}
