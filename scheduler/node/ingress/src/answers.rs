//! Judges the answers of a route: whether many are server errors, and whether a release is worse than the former one.
//!
//! Any stranger can provoke errors. So a release is only compared on requests that the former release has answered well: see `comparison`.

mod comparison;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::time::Duration;

use orch_assignment::{Comparison, RouteAnswers, RouteAssignment, RouteRelease};

use self::comparison::Tally;
pub(crate) use self::comparison::Visit;

/// Fewer errors prove nothing.
const MIN_ERRORS: u64 = 10;
/// The share of server errors from which a route has a problem.
const MIN_ERROR_PERCENT: u64 = 10;
/// A window ends after this time, if it has [`MIN_WINDOW_ANSWERS`].
const WINDOW: Duration = Duration::from_secs(30);
const MIN_WINDOW_ANSWERS: u64 = 20;
/// How long errors count, and how long a release is new.
const MEMORY: Duration = Duration::from_secs(600);
/// How long the errors of a release must go on: a program that starts may fail a burst of requests.
const MIN_ERROR_SPAN: Duration = Duration::from_secs(1);
/// How long errors prove nothing after another service has started: a database without a health check counts as ready at once.
const GRACE: Duration = Duration::from_secs(10);
/// Kinds of requests that are remembered for each of the two releases: about 200 KB.
const MAX_KINDS: usize = 512;

/// An answer of a container. Times are those since the epoch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Answer {
    pub(crate) time: Duration,
    pub(crate) status: u16,
    /// The version of the container.
    pub(crate) version: u64,
    pub(crate) visit: Visit,
}

/// What a proxy remembers of the answers of one service for one host.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    stack: String,
    service: String,
    release: Option<RouteRelease>,
    released_at: Duration,
    /// Errors before this time may be those of another service.
    calm_from: Duration,
    /// By kind of request.
    former: HashMap<u64, Tally>,
    present: HashMap<u64, Tally>,
    /// The present release was worse. Its recovery then counts at any age.
    was_worse: bool,
    window: Window,
    /// The share of errors, while it is high.
    error_percent: Option<u8>,
    /// When the present trouble began.
    since: Option<Duration>,
    /// The release that has brought the errors. It outlasts an attempt at a fix that changes nothing.
    culprit: Option<u64>,
}

/// The latest answers.
#[derive(Debug, Default)]
struct Window {
    began: Duration,
    answers: u64,
    errors: u64,
}

impl Window {
    fn high_percent(&self) -> Option<u8> {
        let percent = (self.errors * 100).checked_div(self.answers)?;
        u8::try_from(percent).ok().filter(|_| self.errors >= MIN_ERRORS && percent >= MIN_ERROR_PERCENT)
    }

    fn has_ended(&self, now: Duration) -> bool {
        let age = now.abs_diff(self.began);
        age >= MEMORY || age >= WINDOW && self.answers >= MIN_WINDOW_ANSWERS
    }
}

/// Servers answer 501 and 505 to methods and versions of HTTP that they do not know. That is the client's fault.
fn is_server_error(status: u16) -> bool {
    status >= 500 && !matches!(status, 501 | 505)
}

impl Answers {
    pub(crate) fn is_of_stack(&self, stack: &str) -> bool {
        self.stack == stack
    }

    /// Takes note of the route's release.
    pub(crate) fn follow(&mut self, route: &RouteAssignment, now: Duration) {
        self.stack.clone_from(&route.stack);
        self.service.clone_from(&route.service);
        let former = std::mem::replace(&mut self.release, route.release).unwrap_or_default();
        let Some(release) = route.release else { return };
        if former.index != release.index {
            self.begin_release(release, now);
        }
        if former.is_incomplete || release.is_incomplete {
            self.calm_from = now + GRACE;
        }
        self.calm_from = self.calm_from.max(Duration::from_secs(release.others_started_at) + GRACE);
    }

    /// Makes the present release the former one. If it has failed or is taken back, what it has broken must not excuse the next one.
    fn begin_release(&mut self, release: RouteRelease, now: Duration) {
        for (kind, tally) in std::mem::take(&mut self.present) {
            let is_broken = self.former.get(&kind).is_some_and(|former| tally.is_worse_than(former));
            let was_bad = release.is_way_back || release.follows_bad;
            if !(was_bad && is_broken) {
                *entry(&mut self.former, kind) = tally;
            }
        }
        self.released_at = now;
        self.was_worse = false;
        self.window = Window { began: now, ..Window::default() };
        self.error_percent = None;
        if release.is_way_back {
            self.culprit = None;
        }
    }

    pub(crate) fn add(&mut self, answer: Answer) {
        let Some(release) = self.release else { return };
        let is_error = is_server_error(answer.status);
        let is_former = answer.version != release.version;
        // Another service is being replaced.
        if is_error && release.is_incomplete {
            return;
        }
        self.count(answer.time, is_error);
        // A page that is missing or forbidden says nothing about the code behind it.
        if !is_error && answer.status >= 400 {
            return;
        }
        let kind = answer.visit.kind;
        if is_former {
            // A migration of the new release may break the former containers, too. That excuses nothing.
            if !is_error {
                entry(&mut self.former, kind).add_success(answer.visit);
            }
        } else if is_error {
            entry(&mut self.present, kind).add_error(answer.visit, answer.time, self.calm_from);
        } else {
            entry(&mut self.present, kind).add_success(answer.visit);
        }
    }

    fn count(&mut self, now: Duration, is_error: bool) {
        self.end_window(now);
        self.window.answers += 1;
        if is_error {
            self.window.errors += 1;
            self.error_percent = self.error_percent.or_else(|| self.window.high_percent());
        }
    }

    fn end_window(&mut self, now: Duration) {
        if self.window.has_ended(now) {
            self.error_percent = self.window.high_percent();
            self.window = Window { began: now, ..Window::default() };
        }
    }

    /// `None` if there is nothing to say.
    pub(crate) fn report(&mut self, host: &str, now: Duration) -> Option<RouteAnswers> {
        let release = self.release?;
        self.end_window(now);
        let comparison = self.compare(now);
        self.was_worse |= comparison == Comparison::Worse;
        let has_trouble = comparison == Comparison::Worse || self.error_percent.is_some();
        self.note_trouble(release, comparison, has_trouble, now);
        (has_trouble || comparison != Comparison::Unknown).then(|| RouteAnswers {
            stack: self.stack.clone(),
            service: self.service.clone(),
            host: host.to_owned(),
            release: release.index,
            comparison,
            error_percent: self.error_percent,
            since: self.since.filter(|_| has_trouble).and_then(|since| u64::try_from(since.as_millis()).ok()),
            culprit: self.culprit.filter(|_| has_trouble),
        })
    }

    fn note_trouble(&mut self, release: RouteRelease, comparison: Comparison, has_trouble: bool, now: Duration) {
        if has_trouble {
            self.since.get_or_insert(now);
            if self.culprit.is_none() && (comparison == Comparison::Worse || self.former.is_empty()) {
                self.culprit = Some(release.index);
                self.since = self.since.filter(|since| *since >= self.released_at).or(Some(now));
            }
        } else if self.window.began > self.released_at || self.window.errors == 0 && self.window.answers > 0 {
            // Until then, a new release has not shown that the trouble is over.
            (self.since, self.culprit) = (None, None);
        }
    }

    fn compare(&self, now: Duration) -> Comparison {
        let is_worse = |(kind, tally): &(&u64, &Tally)| self.former.get(kind).is_some_and(|it| tally.is_worse_than(it));
        let series = self.present.iter().filter(is_worse).map(|(_, tally)| tally.series);
        let series = Vec::from_iter(series.filter(|it| now.abs_diff(it.last) < MEMORY));
        let calm = || series.iter().filter(|it| it.first >= self.calm_from);
        let (first, last) = (calm().map(|it| it.first).min(), calm().map(|it| it.last).max());
        let span = last.zip(first).map(|(last, first)| last.abs_diff(first)).unwrap_or_default();
        if calm().map(|it| it.errors).sum::<u64>() >= MIN_ERRORS && span >= MIN_ERROR_SPAN {
            Comparison::Worse
        } else if self.was_worse && !self.present.iter().any(|kind| is_worse(&kind)) {
            Comparison::Equal
        } else if now.abs_diff(self.released_at) >= MEMORY || self.former.is_empty() {
            Comparison::Unknown
        } else if !series.is_empty() {
            Comparison::Doubtful
        } else {
            Comparison::Equal
        }
    }
}

/// The tally of a kind of request. A full table drops its rarer half, so a crawler does not push out the pages of customers.
fn entry(tallies: &mut HashMap<u64, Tally>, kind: u64) -> &mut Tally {
    if tallies.len() >= MAX_KINDS && !tallies.contains_key(&kind) {
        let mut ranks = Vec::from_iter(tallies.iter().map(|(kind, tally)| (tally.answers(), *kind)));
        let (rare, ..) = ranks.select_nth_unstable(MAX_KINDS / 2);
        for (_, kind) in rare {
            tallies.remove(kind);
        }
    }
    tallies.entry(kind).or_default()
}
