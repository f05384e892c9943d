//! `HEALTHCHECK`, and Go's durations.

use orch_oci::Healthcheck;

use crate::arguments;
use crate::flags::{Flags, Takes};
use crate::instruction::Command;
use crate::problem::Fault;

const SHORTEST_INTERVAL_NANOSECONDS: u64 = 1_000_000;

/// `NONE`, or `CMD command`.
pub(crate) fn healthcheck(flags: &[String], text: &str) -> Result<Healthcheck, Fault> {
    let (kind, rest) = arguments::first_word(text);
    if kind.eq_ignore_ascii_case("NONE") {
        if !rest.is_empty() {
            return Err(Fault::new("HEALTHCHECK NONE takes no arguments"));
        }
        return Ok(Healthcheck { test: vec!["NONE".into()], ..Healthcheck::default() });
    }
    let flags = Flags::check(
        flags,
        &[
            ("interval", Takes::Value),
            ("timeout", Takes::Value),
            ("start-period", Takes::Value),
            ("start-interval", Takes::Value),
            ("retries", Takes::Value),
        ],
    )?;
    if !kind.eq_ignore_ascii_case("CMD") {
        return Err(Fault::new("HEALTHCHECK needs CMD and a command, or NONE"));
    }
    let test = match arguments::command(rest)? {
        Command::Exec(args) if !args.is_empty() => std::iter::once("CMD".to_owned()).chain(args).collect(),
        Command::Shell(line) if !line.is_empty() => vec!["CMD-SHELL".into(), line],
        _ => return Err(Fault::new("HEALTHCHECK CMD needs a command")),
    };
    let interval = |name: &str| match flags.value(name) {
        None | Some("") => Ok(0),
        Some(text) => match duration(text) {
            None => {
                Err(Fault::new(format!("--{name}={text} is not a duration")).hint("write a number and ms, s, m or h"))
            }
            Some(1..SHORTEST_INTERVAL_NANOSECONDS) => Err(Fault::new(format!("--{name}={text} is less than 1ms"))),
            Some(nanoseconds) => Ok(nanoseconds),
        },
    };
    let retries = flags.value("retries").filter(|text| !text.is_empty()).map_or(Ok(0), |text| {
        text.parse::<i32>()
            .ok()
            .and_then(|number| u64::try_from(number).ok())
            .ok_or_else(|| Fault::new(format!("--retries={text} is not a number of attempts")))
    })?;
    Ok(Healthcheck {
        test,
        interval: interval("interval")?,
        timeout: interval("timeout")?,
        start_period: interval("start-period")?,
        start_interval: interval("start-interval")?,
        retries,
    })
}

/// `1m30s`, `500ms`, `0`, in nanoseconds.
fn duration(text: &str) -> Option<u64> {
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Some(0);
    }
    let mut total: u64 = 0;
    while !rest.is_empty() {
        let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (whole, fraction) = rest[..end].split_once('.').unwrap_or((&rest[..end], ""));
        if whole.is_empty() && fraction.is_empty() || fraction.contains('.') {
            return None;
        }
        rest = &rest[end..];
        let end = rest.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(rest.len());
        let unit: u64 = match &rest[..end] {
            "ns" => 1,
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            _ => return None,
        };
        rest = &rest[end..];
        let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
        let fraction: f64 = format!("0.{fraction}0").parse().ok()?;
        total = total.checked_add(whole.checked_mul(unit)?)?.checked_add((fraction * unit as f64).round() as u64)?;
    }
    // Go's durations are signed.
    (!text.is_empty() && i64::try_from(total).is_ok()).then_some(total)
}

#[cfg(test)]
mod tests {
    use super::duration;

    #[test]
    fn durations_are_those_of_go() {
        for (text, nanoseconds) in [
            ("1m30s", Some(90_000_000_000)),
            ("1.5h", Some(5_400_000_000_000)),
            (".5s", Some(500_000_000)),
            ("500ms", Some(500_000_000)),
            ("0", Some(0)),
            ("", None),
            ("5", None),
            ("-1s", None),
            ("1x", None),
            ("1..s", None),
            (".s", None),
            ("99999999999h", None),
        ] {
            assert_eq!(duration(text), nanoseconds, "{text}");
        }
    }
}
