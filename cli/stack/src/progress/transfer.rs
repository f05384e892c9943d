//! Progress of image pulls and pushes: folds the agent's events into one line per image, with bytes, rate and remaining time.
//!
//! [`Transfers`] is pure: the time comes with each event. [`TransferProgress`] reads the clock and writes to the terminal.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use orch_api::registry::{TransferEvent, TransferStage};
use orch_console::dialect::Dialect;
use orch_console::printer;
use orch_console::settings::{Progress, Settings};
use orch_console::units::size;
use orch_notice as notice;

use super::{ProgressWriter, Step};

/// Window for the transfer rate: a shorter one makes it jump, a longer one hides that a transfer has become slow.
const RATE_WINDOW: Duration = Duration::from_secs(5);
/// Interval of progress lines without a terminal: many CI systems end a job after ten minutes without output.
const PLAIN_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Direction of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From a registry.
    Pull,
    /// To a registry.
    Push,
}

/// All images of one request.
#[derive(Debug)]
pub(crate) struct Transfers {
    direction: Direction,
    images: BTreeMap<String, Transfer>,
}

/// One image.
#[derive(Debug, Default)]
struct Transfer {
    stage: Option<TransferStage>,
    /// Time and transferred bytes, for the rate.
    samples: VecDeque<(Duration, u64)>,
    stalled: bool,
    /// Time of the last plain line.
    reported: Duration,
}

/// Output of an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TransferLine {
    /// For a terminal, redrawn in place.
    pub drawn: Step,
    /// For a log, if there is news.
    pub plain: Option<Step>,
}

impl Transfers {
    pub(crate) fn new(direction: Direction) -> Self {
        Self { direction, images: BTreeMap::new() }
    }

    /// Applies an event that arrived at this time since the start.
    pub(crate) fn fold(&mut self, event: &TransferEvent, now: Duration) -> TransferLine {
        use TransferStage::{Done, Failed, Pulling, Pushing, Resolving, Unpacking, UpToDate, Waiting};
        let transfer = self.images.entry(event.image.clone()).or_default();
        let rate = transfer.rate(event, now);
        let entered = transfer.stage.replace(event.stage) != Some(event.stage);
        let was_stalled = std::mem::replace(&mut transfer.stalled, !event.note.is_empty());
        let stalled = transfer.stalled && !was_stalled;
        let is_final = matches!(event.stage, Done | UpToDate | Failed);
        // Stages that are usually short are reported only when they last.
        let passing = matches!(event.stage, Waiting | Resolving | Unpacking) && event.note.is_empty();
        let due = !is_final && now.saturating_sub(transfer.reported) >= PLAIN_REPORT_INTERVAL;
        let news = (entered && !passing) || stalled || due;
        if news {
            transfer.reported = now;
        }
        let going = if event.stage == Pushing { "Pushing" } else { "Pulling" };
        let from = |word: &str| if event.from.is_empty() { String::new() } else { format!(" {word} {}", event.from) };
        let bytes = if event.total > 0 { format!(" {}", size(event.total)) } else { String::new() };
        let short = match event.stage {
            Waiting => "Waiting".to_owned(),
            Resolving if event.from.is_empty() => "Asking the registry".to_owned(),
            Resolving => format!("Asking {}", event.from),
            Pulling => format!("{going}{bytes}{}", from("from")),
            Pushing => format!("{going}{bytes}{}", from("to")),
            Unpacking => "Unpacking".to_owned(),
            Done if self.direction == Direction::Push => format!("Pushed{bytes}"),
            Done => format!("Pulled{bytes}"),
            UpToDate => "Up to date".to_owned(),
            Failed => "Failed".to_owned(),
        };
        let long = match event.stage {
            Pulling | Pushing if event.total > 0 => format!("{going} {}", amount(event, rate)),
            _ => short.clone(),
        };
        let with_note = |text: String| if event.note.is_empty() { text } else { format!("{text}  {}", event.note) };
        let step = |word: String| Step {
            resource: format!("image {}", event.image),
            word,
            settled: is_final,
            failed: event.stage == Failed,
            ..Step::default()
        };
        let plain = if news { Some(step(with_note(if entered { short } else { long.clone() }))) } else { None };
        TransferLine { drawn: step(with_note(long)), plain }
    }
}

impl Transfer {
    /// Bytes per second; `None` until there are two samples, and while no data arrives.
    fn rate(&mut self, event: &TransferEvent, now: Duration) -> Option<u64> {
        if self.stage != Some(event.stage) {
            self.samples.clear();
        }
        self.samples.push_back((now, event.current));
        while self.samples.len() > 2
            && self.samples.get(1).is_some_and(|(at, _)| now.saturating_sub(*at) >= RATE_WINDOW)
        {
            self.samples.pop_front();
        }
        let (since, before) = *self.samples.front()?;
        let millis = now.saturating_sub(since).as_millis();
        let bytes = u128::from(event.current.saturating_sub(before));
        u64::try_from((bytes * 1000).checked_div(millis)?).ok().filter(|rate| *rate > 0)
    }
}

/// `61 %  84.0 of 137.2MB  9.1MB/s  6 s left`; a stalled transfer shows its note instead.
fn amount(event: &TransferEvent, rate: Option<u64>) -> String {
    let current = event.current.min(event.total);
    let percent = u128::from(current) * 100 / u128::from(event.total.max(1));
    if !event.note.is_empty() {
        return format!("{percent} %");
    }
    let done = size(current);
    let total = size(event.total);
    let unit = total.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let number = done.strip_suffix(unit).filter(|number| number.ends_with(|c: char| c.is_ascii_digit()));
    let text = format!("{percent} %  {} of {total}", number.unwrap_or(&done));
    match rate {
        Some(rate) if current < event.total => {
            format!("{text}  {}/s  {} left", size(rate), time((event.total - current).div_ceil(rate)))
        }
        _ => text,
    }
}

fn time(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds.div_ceil(60)),
        _ => format!("{} h", seconds.div_ceil(3600)),
    }
}

/// Prints the progress of transfers to stderr.
pub(crate) struct TransferProgress {
    mode: Progress,
    progress: ProgressWriter,
    transfers: Transfers,
    begun: Instant,
}

impl TransferProgress {
    pub(crate) fn new(direction: Direction, mode: Progress, settings: &Settings) -> Self {
        // Lines contain the remaining time instead of the elapsed one, and are cut to the width of the terminal.
        let progress =
            ProgressWriter::new(mode, settings.color_stderr, settings.dialect).with_template("{spinner} {wide_msg}");
        Self { mode, progress, transfers: Transfers::new(direction), begun: Instant::now() }
    }

    /// Prints an event and its warnings.
    pub(crate) fn show(&mut self, event: &TransferEvent) {
        let line = self.transfers.fold(event, self.begun.elapsed());
        match self.mode {
            Progress::Quiet => {}
            Progress::Tty => self.progress.show(&line.drawn),
            Progress::Plain => {
                if let Some(step) = &line.plain {
                    self.progress.show(step);
                }
            }
            Progress::Json => printer::event(&json(&line.drawn, event, self.progress.dialect)),
        }
        for warning in &event.warnings {
            self.progress.message(&printer::inert(&notice::transfer_warning(&event.image, &warning).line()));
        }
    }

    /// Leaves the progress on the screen and stops redrawing it.
    pub(crate) fn finish(mut self) {
        self.progress.finish();
    }
}

/// Output of `--progress json`.
fn json(step: &Step, event: &TransferEvent, dialect: Dialect) -> serde_json::Value {
    let mut object = step.json(dialect);
    object["current"] = event.current.into();
    object["total"] = event.total.into();
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Folds events given as `MILLISECONDS STAGE CURRENT TOTAL [NOTE]` and returns the terminal and the log lines.
    fn fold(direction: Direction, events: &str) -> (String, String) {
        let mut transfers = Transfers::new(direction);
        let mut drawn = String::new();
        let mut plain = String::new();
        for line in events.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let mut words = line.splitn(5, ' ');
            let mut word = || words.next().unwrap_or_default();
            let now = Duration::from_millis(word().parse().unwrap());
            let event = TransferEvent {
                image: "db:16".into(),
                stage: serde_json::from_value(word().into()).unwrap(),
                current: word().parse().unwrap(),
                total: word().parse().unwrap(),
                from: "hub.example".into(),
                note: word().into(),
                ..TransferEvent::default()
            };
            let line = transfers.fold(&event, now);
            drawn.push_str(&format!("{}\n", line.drawn.word));
            plain.extend(line.plain.map(|step| format!("{now:?} {}  {}\n", step.resource, step.word)));
        }
        (drawn, plain)
    }

    #[test]
    fn pull_shows_bytes_rate_remaining_time_and_stalls() {
        let (drawn, plain) = fold(
            Direction::Pull,
            "0 waiting 0 0
            10 resolving 0 0
            1000 pulling 37000000 137000000
            2000 pulling 47000000 137000000
            3000 pulling 57000000 137000000
            9000 pulling 57000000 137000000 no data from hub.example for 6 s
            10000 pulling 57000000 137000000 no data from hub.example for 7 s
            12000 pulling 117000000 137000000
            12500 pulling 117000000 137000000 no data from hub.example for 1 s
            13000 unpacking 137000000 137000000
            14000 done 137000000 137000000",
        );
        assert_eq!(
            drawn,
            "Waiting
Asking hub.example
Pulling 27 %  37.0 of 137.0MB
Pulling 34 %  47.0 of 137.0MB  10.0MB/s  9 s left
Pulling 41 %  57.0 of 137.0MB  10.0MB/s  8 s left
Pulling 41 %  no data from hub.example for 6 s
Pulling 41 %  no data from hub.example for 7 s
Pulling 85 %  117.0 of 137.0MB  6.6MB/s  4 s left
Pulling 85 %  no data from hub.example for 1 s
Unpacking
Pulled 137.0MB
"
        );
        assert_eq!(
            plain,
            "1s image db:16  Pulling 137.0MB from hub.example
9s image db:16  Pulling 41 %  no data from hub.example for 6 s
12.5s image db:16  Pulling 85 %  no data from hub.example for 1 s
14s image db:16  Pulled 137.0MB
"
        );
    }

    #[test]
    fn long_push_is_logged_once_per_interval() {
        let events: Vec<String> = (0..1500).map(|n| format!("{} pushing {n}000000 1500000000", n * 100)).collect();
        let (_, plain) = fold(Direction::Push, &events.join("\n"));
        assert_eq!(
            plain,
            "0ns image db:16  Pushing 1.5GB to hub.example
60s image db:16  Pushing 40 %  600.0MB of 1.5GB  10.0MB/s  90 s left
120s image db:16  Pushing 80 %  1.2 of 1.5GB  10.0MB/s  30 s left
"
        );
    }

    #[test]
    fn long_stage_is_reported_in_a_log() {
        let (_, plain) =
            fold(Direction::Pull, "0 waiting 0 0\n30000 resolving 0 0\n60000 resolving 0 0\n61000 resolving 0 0");
        assert_eq!(plain, "60s image db:16  Asking hub.example\n");
    }

    #[test]
    fn invalid_total_is_tolerated() {
        let (drawn, _) = fold(Direction::Pull, "0 pulling 5 0\n1 pulling 9 7\n1 up_to_date 0 0\n2 failed 0 0");
        assert_eq!(drawn, "Pulling from hub.example\nPulling 100 %  7 of 7B\nUp to date\nFailed\n");
    }
}
