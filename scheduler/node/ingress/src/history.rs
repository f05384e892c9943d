//! The latest requests, and the counts of all.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hyper::Method;
use orch_api::histogram::Histogram;
use orch_api::ingress::RequestLine;
use parking_lot::Mutex;

use crate::answers::{Answer, Answers, Visit};

/// About 2 MB.
const MAX_RECORDS: usize = 10_000;

/// The requests for one host and service.
#[derive(Debug, Default)]
pub(crate) struct Counter {
    /// The stack of that service; empty for the requests without a route.
    stack: Arc<str>,
    by_status: Mutex<BTreeMap<u16, u64>>,
    pub(crate) answers: Mutex<Answers>,
    /// Each request that waits for a container holds a reference.
    pub(crate) waiting: Arc<()>,
}

impl Counter {
    pub(crate) fn of_stack(stack: &str) -> Self {
        Self { stack: stack.into(), ..Self::default() }
    }

    pub(crate) fn read(&self) -> impl Iterator<Item = (u16, u64)> + use<> {
        self.by_status.lock().clone().into_iter()
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Record {
    pub(crate) client: Option<IpAddr>,
    pub(crate) host: String,
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) status: u16,
    pub(crate) bytes: u64,
    pub(crate) duration: Duration,
    pub(crate) container: Option<Container>,
    /// Present if the request went to the route's own service.
    pub(crate) visit: Option<Visit>,
    /// That of a refusal.
    pub(crate) reason: &'static str,
}

/// The container that was asked.
#[derive(Debug, Clone)]
pub(crate) struct Container {
    pub(crate) name: Arc<str>,
    pub(crate) version: u64,
}

/// The time since the epoch.
pub(crate) fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[derive(Clone)]
struct Ended {
    /// The microsecond of its end, raised where needed so that it can serve as its number, also in the next process.
    number: u64,
    stack: Arc<str>,
    record: Record,
}

#[derive(Default)]
pub(crate) struct History {
    records: Mutex<VecDeque<Ended>>,
    pub(crate) durations: Arc<Histogram>,
}

impl History {
    pub(crate) fn add(&self, record: Record, counter: &Counter) {
        *counter.by_status.lock().entry(record.status).or_default() += 1;
        self.durations.observe(record.duration);
        let time = now();
        if let (Some(visit), Some(container)) = (record.visit, &record.container) {
            counter.answers.lock().add(Answer { time, status: record.status, version: container.version, visit });
        }
        let now = time.as_micros() as u64;
        let mut records = self.records.lock();
        let number = records.back().map_or(now, |last| now.max(last.number + 1));
        if records.len() == MAX_RECORDS {
            records.pop_front();
        }
        records.push_back(Ended { number, stack: Arc::clone(&counter.stack), record });
    }

    pub(crate) fn erase(&self, stack: &str) {
        self.records.lock().retain(|ended| *ended.stack != *stack);
    }

    /// The number of the last request, and those after this one.
    pub(crate) fn after(&self, known: u64) -> (u64, Vec<RequestLine>) {
        let records = self.records.lock();
        let new: Vec<_> = records.range(records.partition_point(|ended| ended.number <= known)..).cloned().collect();
        drop(records);
        let line = |Ended { number, stack, record: it }| RequestLine {
            stack: stack.to_string(),
            time: format!("{:.6}", jiff::Timestamp::from_microsecond(number.cast_signed()).unwrap_or_default()),
            node: String::new(),
            client: it.client.map(|address| address.to_string()).unwrap_or_default(),
            host: it.host,
            method: it.method.to_string(),
            path: it.path,
            status: it.status,
            bytes: it.bytes,
            duration_ms: it.duration.as_micros() as f64 / 1000.0,
            container: it.container.map(|container| container.name.to_string()).unwrap_or_default(),
            reason: it.reason.to_owned(),
        };
        (new.last().map_or(known, |ended| ended.number), new.into_iter().map(line).collect())
    }
}
