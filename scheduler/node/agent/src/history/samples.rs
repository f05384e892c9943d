//! The samples of services: a file for each hour, to which each sample is appended in postcard's encoding. A file names each of its
//! services once. Whole files are removed, the oldest first.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use orch_api::history::{KEPT_SECONDS, UsagePeriod, UsageQuery, selects};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::meter::{Sample, Series, Used};

/// Enough for a week of 500 services. A node with more has a shorter history.
pub(super) const MAX_BYTES: u64 = 64 << 20;
const HOUR_MS: u64 = 3_600_000;
/// Names the encoding of [`Frame`]: postcard cannot add a field.
const EXTENSION: &str = "v1";

/// A sample in a file.
#[derive(Debug, Serialize, Deserialize)]
struct Frame {
    time: u64,
    span_ms: u64,
    /// The services that no earlier frame of the file has. They get the next numbers.
    new_series: Vec<Series>,
    /// The number of a service, and the fields of its [`Used`].
    rows: Vec<(usize, [u64; 5])>,
}

/// The file that samples are appended to.
#[derive(Debug)]
struct OpenHour {
    hour: u64,
    /// The end of its last whole frame.
    length: u64,
    numbers: BTreeMap<Series, usize>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Samples {
    folder: PathBuf,
    open: Mutex<Option<OpenHour>>,
}

impl Samples {
    pub(super) fn new(folder: PathBuf) -> Self {
        Self { folder, open: Mutex::default() }
    }

    /// Stores a sample, unless it has no service.
    pub(crate) fn append(&self, sample: &Sample) -> io::Result<()> {
        if sample.services.is_empty() {
            return Ok(());
        }

        let hour = sample.time / HOUR_MS;
        let mut guard = self.open.lock();
        // After a failure it stays empty, so the next sample reads what the file really has.
        let mut open = match guard.take() {
            Some(open) if open.hour == hour => open,
            _ => self.open_hour(hour)?,
        };

        let mut frame = Frame { time: sample.time, span_ms: sample.span_ms, new_series: Vec::new(), rows: Vec::new() };
        for (series, used) in &sample.services {
            let number = open.numbers.get(series).copied().unwrap_or(open.numbers.len());
            if number == open.numbers.len() {
                open.numbers.insert(series.clone(), number);
                frame.new_series.push(series.clone());
            }
            frame.rows.push((number, [used.cpu_ms, used.memory_kib, used.restarts, used.requests, used.errors]));
        }

        let bytes = postcard::to_vec(&frame).map_err(io::Error::other)?;
        File::options().write(true).open(self.path(hour))?.write_all_at(&bytes, open.length)?;
        open.length += bytes.len() as u64;
        *guard = Some(open);
        Ok(())
    }

    /// Creates the file of an hour, or continues it after its last whole frame.
    fn open_hour(&self, hour: u64) -> io::Result<OpenHour> {
        super::create_folder(&self.folder)?;
        let file = File::options().write(true).create(true).truncate(false).open(self.path(hour))?;
        let (frames, length) = decode(&std::fs::read(self.path(hour))?, hour);
        file.set_len(length)?;
        let numbers = frames.into_iter().flat_map(|frame| frame.new_series).zip(0..).collect();
        Ok(OpenHour { hour, length, numbers })
    }

    /// The periods of a stack's services. `latest` gives the sample that is not stored yet. It is called last, so nothing counts twice.
    pub(crate) fn read(
        &self,
        stack: &str,
        query: &UsageQuery,
        latest: impl FnOnce() -> Option<Sample>,
    ) -> Vec<UsagePeriod> {
        let is_selected =
            |(series_stack, service): &Series| series_stack == stack && selects(query.services.as_deref(), service);
        let mut sums = Sums { query, periods: BTreeMap::new(), spans_ms: BTreeMap::new() };

        let hours = query.since / 3600..=query.until.unwrap_or(u64::MAX) / 3600;
        for (hour, _) in self.files().into_iter().filter(|(hour, _)| hours.contains(hour)) {
            let mut selected: Vec<Option<String>> = Vec::new();
            for frame in decode(&std::fs::read(self.path(hour)).unwrap_or_default(), hour).0 {
                selected.extend(frame.new_series.into_iter().map(|series| is_selected(&series).then_some(series.1)));
                let rows = frame.rows.into_iter().filter_map(|(number, fields)| {
                    let [cpu_ms, memory_kib, restarts, requests, errors] = fields;
                    Some((selected.get(number)?.clone()?, Used { cpu_ms, memory_kib, restarts, requests, errors }))
                });
                sums.add(frame.time, frame.span_ms, rows);
            }
        }

        if let Some(sample) = latest() {
            let rows = sample.services.into_iter().filter(|(series, _)| is_selected(series));
            sums.add(sample.time, sample.span_ms, rows.map(|((_, service), used)| (service, used)));
        }
        sums.finish()
    }

    /// Removes the hours that are too old, or beyond the limit. That has room for the next hour.
    pub(super) fn expire(&self, now: u64) {
        let files = self.files();
        let mut bytes = files.values().copied().max().unwrap_or(0);
        for (hour, size) in files.into_iter().rev() {
            bytes += size;
            if bytes > MAX_BYTES || (hour + 1).saturating_mul(HOUR_MS) < now.saturating_sub(KEPT_SECONDS * 1000) {
                // The next round tries again.
                let _ = std::fs::remove_file(self.path(hour));
            }
        }
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.files().into_values().sum()
    }

    fn path(&self, hour: u64) -> PathBuf {
        self.folder.join(format!("{hour}.{EXTENSION}"))
    }

    /// The sizes of the files, by hour since the epoch.
    fn files(&self) -> BTreeMap<u64, u64> {
        std::fs::read_dir(&self.folder).into_iter().flatten().flatten().filter_map(hour_and_size).collect()
    }
}

fn hour_and_size(entry: std::fs::DirEntry) -> Option<(u64, u64)> {
    let hour: u32 = entry.path().file_stem()?.to_str()?.parse().ok()?;
    Some((hour.into(), entry.metadata().ok()?.len()))
}

/// The whole frames at the beginning of a file, and their bytes. After a loss of power, a part of a frame or zeros may follow.
fn decode(file: &[u8], hour: u64) -> (Vec<Frame>, u64) {
    let mut frames = Vec::new();
    let mut rest = file;
    while let Ok((frame, after)) = postcard::take_from_bytes::<Frame>(rest)
        && frame.time / HOUR_MS == hour
    {
        frames.push(frame);
        rest = after;
    }
    (frames, (file.len() - rest.len()) as u64)
}

/// Adds samples up to the periods of a query.
struct Sums<'q> {
    query: &'q UsageQuery,
    /// By service and beginning. The memory is the highest.
    periods: BTreeMap<(String, u64), Used>,
    /// The time that samples cover in each period. The first and the last one are not whole.
    spans_ms: BTreeMap<u64, u64>,
}

impl Sums<'_> {
    fn add(&mut self, time: u64, span_ms: u64, rows: impl Iterator<Item = (String, Used)>) {
        let seconds = time / 1000;
        if seconds < self.query.since || self.query.until.is_some_and(|until| seconds > until) {
            return;
        }

        // A sample describes the time before it.
        let middle = time.saturating_sub(span_ms.min(60_000) / 2) / 1000;
        let period = middle - middle % self.query.step.max(1);
        let covered = self.spans_ms.entry(period).or_default();
        *covered = covered.saturating_add(span_ms);

        for (service, used) in rows {
            let sum = self.periods.entry((service, period)).or_default();
            sum.cpu_ms = sum.cpu_ms.saturating_add(used.cpu_ms);
            sum.memory_kib = sum.memory_kib.max(used.memory_kib);
            sum.restarts = sum.restarts.saturating_add(used.restarts);
            sum.requests = sum.requests.saturating_add(used.requests);
            sum.errors = sum.errors.saturating_add(used.errors);
        }
    }

    fn finish(self) -> Vec<UsagePeriod> {
        let mut periods = Vec::new();
        for ((service, time), used) in self.periods {
            let hundredths = used.cpu_ms.saturating_mul(10_000).checked_div(self.spans_ms[&time]).unwrap_or(0);
            periods.push(UsagePeriod {
                service,
                time,
                cpu_percent: hundredths as f64 / 100.0,
                memory: used.memory_kib.saturating_mul(1024),
                restarts: used.restarts,
                requests: used.requests,
                errors: used.errors,
            });
        }
        periods
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 500_000;

    fn sample(minute: u64, services: &[(&str, &str)]) -> Sample {
        let used = Used { cpu_ms: 30_000, memory_kib: minute, restarts: 1, requests: 10, errors: 2 };
        let services = services.iter().map(|(stack, name)| (((*stack).to_owned(), (*name).to_owned()), used)).collect();
        Sample { time: HOUR * HOUR_MS + minute * 60_000, span_ms: 60_000, services }
    }

    #[test]
    fn open_hour_goes_on_after_a_restart_and_after_a_torn_write() {
        for torn in [&[][..], &[0; 40], &[0xff, 0x83]] {
            let folder = tempfile::tempdir().unwrap();
            let samples = Samples::new(folder.path().to_owned());
            samples.append(&sample(1, &[("blog", "web"), ("shop", "web")])).unwrap();
            let file = std::fs::read(samples.path(HOUR)).unwrap();
            std::fs::write(samples.path(HOUR), [&file, torn].concat()).unwrap();

            let samples = Samples::new(folder.path().to_owned());
            samples.append(&sample(2, &[("shop", "db"), ("shop", "web")])).unwrap();
            let query = UsageQuery { services: Some("web".to_owned()), step: 3600, ..UsageQuery::default() };
            let expected = UsagePeriod {
                service: "web".to_owned(),
                time: HOUR * 3600,
                cpu_percent: 50.0,
                memory: 3 << 10,
                restarts: 3,
                requests: 30,
                errors: 6,
            };
            assert_eq!(samples.read("shop", &query, || Some(sample(3, &[("shop", "web")]))), [expected]);
        }
    }

    #[test]
    fn oldest_hours_go_at_the_limit_and_after_a_week() {
        let folder = tempfile::tempdir().unwrap();
        let samples = Samples::new(folder.path().to_owned());
        for hour in HOUR..HOUR + 10 {
            File::create(samples.path(hour)).unwrap().set_len(MAX_BYTES / 8).unwrap();
        }
        samples.expire((HOUR + 10) * HOUR_MS);
        assert_eq!(Vec::from_iter(samples.files().into_keys()), Vec::from_iter(HOUR + 3..HOUR + 10));
        samples.expire((HOUR + 9) * HOUR_MS + KEPT_SECONDS * 1000 + 1);
        assert_eq!(Vec::from_iter(samples.files().into_keys()), [HOUR + 9]);
    }
}
