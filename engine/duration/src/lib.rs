//! Reads durations as Go writes them, such as `1m30s`: those of stack files, Dockerfiles and options. [`StoredTime`] reads stored times.
#![forbid(unsafe_code)]

mod stored_time;

pub use stored_time::StoredTime;

/// Why a text is not a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// It ends with a number.
    MissingUnit,
    /// It has another mistake, or exceeds 292 years.
    Invalid,
}

/// Names of units, with their lengths in nanoseconds.
pub type Units = [(&'static str, i64)];

/// Compose's units: those of Go, days and weeks.
pub const COMPOSE_UNITS: &Units = &[
    ("w", 604_800_000_000_000),
    ("d", 86_400_000_000_000),
    ("h", 3_600_000_000_000),
    ("m", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1_000),
    // The micro sign, and the Greek letter.
    ("µs", 1_000),
    ("μs", 1_000),
    ("ns", 1),
];

/// Go's units, which end with the hour.
pub const GO_UNITS: &Units = COMPOSE_UNITS.split_at(2).1;

/// The nanoseconds of `0`, or of a sequence of numbers with units. A number may have a fraction, and the text a sign.
pub fn nanoseconds(text: &str, units: &Units) -> Result<i64, Error> {
    let (sign, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.trim_start_matches('+')),
    };
    match rest {
        "0" => return Ok(0),
        "" => return Err(Error::Invalid),
        _ => {}
    }
    let is_in_number = |c: char| c.is_ascii_digit() || c == '.';
    // Whole numbers are summed apart, because a float has fewer digits.
    let (mut whole, mut fractions) = (0_i64, 0.0);
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|c| !is_in_number(c)).ok_or(Error::MissingUnit)?);
        let (unit, tail) = tail.split_at(tail.find(is_in_number).unwrap_or(tail.len()));
        let &(_, length) = units.iter().find(|(name, _)| *name == unit).ok_or(Error::Invalid)?;
        match number.parse::<i64>() {
            Ok(count) => whole = count.checked_mul(length).and_then(|n| n.checked_add(whole)).ok_or(Error::Invalid)?,
            Err(_) => fractions += number.parse::<f64>().map_err(|_| Error::Invalid)? * length as f64,
        }
        rest = tail;
    }
    let total = whole.checked_add(fractions.round() as i64).filter(|_| fractions < i64::MAX as f64);
    total.map(|total| sign * total).ok_or(Error::Invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_go() {
        for (text, expected) in [
            ("1m30s", Ok(90_000_000_000)),
            ("1.5h", Ok(5_400_000_000_000)),
            (".5s", Ok(500_000_000)),
            ("500ms", Ok(500_000_000)),
            ("+1µs1μs1us1ns", Ok(3001)),
            ("-1s", Ok(-1_000_000_000)),
            ("0", Ok(0)),
            ("5", Err(Error::MissingUnit)),
            ("1m30", Err(Error::MissingUnit)),
        ] {
            assert_eq!(nanoseconds(text, GO_UNITS), expected, "{text}");
        }
        for text in ["", "+", "s", "1x", "1..s", ".s", "1d", "99999999999h", "99999999999.5h"] {
            assert_eq!(nanoseconds(text, GO_UNITS), Err(Error::Invalid), "{text}");
        }
    }

    #[test]
    fn compose_also_has_days_and_weeks() {
        assert_eq!(nanoseconds("1w1d", COMPOSE_UNITS), nanoseconds("192h", GO_UNITS));
    }
}
