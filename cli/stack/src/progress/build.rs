//! Progress of image builds: folds the events of an agent into one line per build with the step it is at.
//!
//! [`BuildState`] is pure. [`BuildProgress`] writes to the terminal, and keeps the output of the steps for the report of a failure.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use orch_api::build::{BuildEvent, BuildProblem, BuildStep, StepState};
use orch_api::error::ErrorDetail;
use orch_api::excerpt::Excerpt;
use orch_api::registry::TransferStage;
use orch_console::dialect::Dialect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer;
use orch_console::settings::{Progress, Settings};
use orch_console::units::size;
use orch_notice as notice;

use super::{ProgressWriter, Step};
use crate::project::diagnostics::dockerfile::{Dockerfile, Severity};

/// When a step without further events gets its line in a log: finding a cached result takes a few milliseconds.
pub(crate) const STEP_REPORT_DELAY: Duration = Duration::from_millis(100);
/// Width of an instruction in a line of progress: the line must fit beside a name and the time.
const INSTRUCTION_WIDTH_MAX: usize = 60;

/// One build.
#[derive(Debug, Default)]
pub(crate) struct BuildState {
    steps: Vec<BuildStep>,
    states: Vec<Option<StepState>>,
}

/// Output of an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BuildLine {
    /// What the build does now.
    pub text: String,
    /// The build has ended.
    pub settled: bool,
    /// The build has failed.
    pub failed: bool,
    /// The event is worth a line in a log.
    pub is_news: bool,
}

impl BuildState {
    /// Applies an event. `None`: nothing to show.
    pub(crate) fn fold(&mut self, event: &BuildEvent) -> Option<BuildLine> {
        let line = |text: String, is_news| Some(BuildLine { text, settled: false, failed: false, is_news });
        match event {
            BuildEvent::Plan { steps } => {
                self.states = vec![None; steps.len()];
                self.steps.clone_from(steps);
                None
            }
            BuildEvent::Pull(event) => {
                let amount = if event.total > 0 && event.stage == TransferStage::Pulling {
                    let percent = u128::from(event.current) * 100 / u128::from(event.total);
                    format!("  {percent} % of {}", size(event.total))
                } else {
                    String::new()
                };
                let is_news = matches!(event.stage, TransferStage::Done);
                let word = if is_news { "pulled" } else { "pull" };
                line(format!("{word} {}{amount}", event.image), is_news)
            }
            BuildEvent::Step { index, state, .. } => {
                *self.states.get_mut(*index)? = Some(*state);
                match state {
                    StepState::Running => line(self.step_text(*index), true),
                    // Cached steps pass in no time; the line of another running step stays.
                    StepState::Cached | StepState::Done => {
                        let running = self.states.iter().rposition(|state| *state == Some(StepState::Running))?;
                        line(self.step_text(running), false)
                    }
                    StepState::Failed => None,
                }
            }
            BuildEvent::Output { .. } | BuildEvent::Warning(_) | BuildEvent::Changed | BuildEvent::Unchanged => None,
            BuildEvent::Done { id, size: bytes, cached } => {
                // `--check` builds nothing.
                if id.is_empty() {
                    let text = "checked".to_owned();
                    return Some(BuildLine { text, settled: true, failed: false, is_news: true });
                }
                let steps = self.steps.iter().filter(|step| !step.is_setting).count();
                let cached = match cached {
                    0 => String::new(),
                    cached if *cached >= steps => "  all steps cached".to_owned(),
                    cached => format!("  {cached} of {steps} steps cached"),
                };
                let text = format!("built  {}{cached}", size(*bytes));
                Some(BuildLine { text, settled: true, failed: false, is_news: true })
            }
            BuildEvent::Failed { .. } => {
                Some(BuildLine { text: "build failed".to_owned(), settled: true, failed: true, is_news: true })
            }
        }
    }

    /// The lines of an event that is not applied yet, in the form that Compose prints to stdout: `#4 [web 2/3] RUN make`.
    fn numbered_lines(&self, name: &str, first: usize, event: &BuildEvent) -> Vec<String> {
        match event {
            BuildEvent::Step { index, state, millis } => {
                let number = first + index;
                let count = self.steps.len();
                let is_first_event = self.states.get(*index) == Some(&None);
                let step = if is_first_event { self.steps.get(*index) } else { None };
                let title =
                    step.map(|step| format!("#{number} [{name} {}/{count}] {}", index + 1, printer::inert(&step.text)));
                let end = match state {
                    StepState::Running => None,
                    StepState::Cached => Some(format!("#{number} CACHED")),
                    StepState::Done => Some(format!("#{number} DONE {}.{}s", millis / 1000, millis % 1000 / 100)),
                    StepState::Failed => Some(format!("#{number} ERROR")),
                };
                title.into_iter().chain(end).collect()
            }
            BuildEvent::Output { index, text } => {
                text.lines().map(|line| format!("#{} {line}", first + index)).collect()
            }
            BuildEvent::Warning(BuildProblem { rule, message, lines, .. }) => {
                let line = if lines.0 == 0 { String::new() } else { format!(" (line {})", lines.0) };
                vec![format!("#{first} WARN: {rule}: {message}{line}")]
            }
            _ => Vec::new(),
        }
    }

    fn failed_step(&self) -> Option<usize> {
        self.states.iter().position(|state| *state == Some(StepState::Failed))
    }

    /// `build 4/7  RUN npm ci`.
    fn step_text(&self, index: usize) -> String {
        let text = self.steps.get(index).map_or("", |step| step.text.as_str());
        let text = printer::inert(text);
        let mut shown: String = text.chars().take(INSTRUCTION_WIDTH_MAX).collect();
        if shown.len() < text.len() {
            shown.push('…');
        }
        format!("build {}/{}  {shown}", index + 1, self.steps.len())
    }
}

/// Output of `--progress json`. Compose reports only the beginning and the end of a build.
fn print_event(dialect: Dialect, name: &str, event: &BuildEvent) {
    let (status, text) = match event {
        _ if !dialect.is_compose() => return printer::event(&serde_json::json!({"id": name, "event": event})),
        BuildEvent::Plan { .. } => ("Working", "Building"),
        BuildEvent::Done { .. } => ("Done", "Built"),
        BuildEvent::Failed { .. } => ("Error", "Error"),
        BuildEvent::Warning(problem) => return printer::say(notice::build_warning(&name, &problem.message)),
        _ => return,
    };
    printer::event(&dialect.progress_event(&format!("image {name}"), status, text));
}

/// A build with what its messages need.
struct Build {
    state: BuildState,
    dockerfile: Dockerfile,
    /// The step that has just begun. A step gets a line in a log only if it lasts: most turn out to be cached.
    begun: Option<Step>,
    /// The number that the build's first step has in a log in BuildKit's form.
    first_number: usize,
    /// The last lines of the steps that run.
    last_lines: BTreeMap<usize, Excerpt>,
    /// All output, in a file that stays only after a failure. `None` until there is some, and when it cannot be written.
    log: Option<tempfile::NamedTempFile>,
}

impl Build {
    fn keep_output(&mut self, index: usize, text: &str) {
        if self.last_lines.is_empty() {
            self.log = tempfile::Builder::new().prefix("orch-build-").suffix(".log").tempfile().ok();
        }

        let end = if text.ends_with('\n') { "" } else { "\n" };
        let kept = self.last_lines.entry(index).or_default();
        kept.push(text);
        kept.push(end);

        if self.log.as_mut().is_some_and(|log| write!(log, "{text}{end}").is_err()) {
            self.log = None;
        }
    }
}

/// Prints the progress of builds to stderr.
pub(crate) struct BuildProgress {
    mode: Progress,
    color: bool,
    /// How many steps are planned, if the log has BuildKit's form.
    numbered: Option<usize>,
    progress: ProgressWriter,
    builds: BTreeMap<String, Build>,
}

impl BuildProgress {
    pub(crate) fn new(settings: &Settings) -> Self {
        let mode = settings.progress;
        let color = settings.color_stderr;
        let numbered = if settings.dialect.is_compose() && mode == Progress::Plain { Some(0) } else { None };
        Self { mode, color, numbered, progress: ProgressWriter::of(settings), builds: BTreeMap::new() }
    }

    /// Announces a build. `name` is that of its service or image.
    pub(crate) fn add(&mut self, name: &str, dockerfile: Dockerfile) {
        let state = BuildState::default();
        let last_lines = BTreeMap::new();
        self.builds
            .insert(name.to_owned(), Build { state, dockerfile, begun: None, first_number: 0, last_lines, log: None });
    }

    /// Prints an event of an announced build.
    pub(crate) fn show(&mut self, name: &str, event: &BuildEvent) {
        crate::progress::trace::note("build", name, matches!(event, BuildEvent::Failed { .. }));
        let Some(build) = self.builds.get_mut(name) else { return };
        if self.mode == Progress::Json {
            print_event(self.progress.dialect, name, event);
        }
        if let BuildEvent::Output { index, text } = event {
            build.keep_output(*index, text);
            // Output proves that the step runs.
            if let Some(step) = build.begun.take() {
                self.progress.show(&step);
            }
        }
        if let Some(count) = &mut self.numbered
            && !matches!(event, BuildEvent::Done { .. } | BuildEvent::Failed { .. } | BuildEvent::Pull(_))
        {
            if let BuildEvent::Plan { steps } = event {
                build.first_number = *count + 1;
                *count += steps.len();
            }
            for line in &build.state.numbered_lines(name, build.first_number, event) {
                printer::line(line);
            }
            build.state.fold(event);
            return;
        }
        match event {
            BuildEvent::Output { index, text } if self.mode == Progress::Plain => {
                for line in text.lines() {
                    self.progress.message(&printer::inert(&format!("{name}  {}  {line}", index + 1)));
                }
            }
            BuildEvent::Warning(problem) if matches!(self.mode, Progress::Tty | Progress::Plain) => {
                // Without lines, nothing else would name the build.
                let message = match problem.lines.0 {
                    0 => format!("{name}: {}", problem.message),
                    _ => problem.message.clone(),
                };
                let problem = BuildProblem { message, ..problem.clone() };
                self.progress.message(&build.dockerfile.render(Severity::Warning, &problem, self.color));
            }
            _ => {}
        }
        let Some(line) = build.state.fold(event) else { return };
        let step = Step {
            resource: name.to_owned(),
            word: line.text,
            settled: line.settled,
            failed: line.failed,
            ..Step::default()
        };
        match self.mode {
            Progress::Tty => self.progress.show(&step),
            Progress::Plain if line.settled => {
                build.begun = None;
                self.progress.show(&step);
            }
            Progress::Plain if line.is_news => build.begun = Some(step),
            Progress::Plain | Progress::Json | Progress::Quiet => {}
        }
    }

    /// Prints the line of a step that still runs [`STEP_REPORT_DELAY`] after it has begun.
    pub(crate) fn show_begun(&mut self, name: &str) {
        if let Some(step) = self.builds.get_mut(name).and_then(|build| build.begun.take()) {
            self.progress.show(&step);
        }
    }

    /// Prints why a build failed: the Dockerfile's lines, the last output of the step, and where all of it is.
    pub(crate) fn report(&mut self, name: &str, error: &ErrorDetail, problems: &[BuildProblem]) -> Failure {
        self.finish();
        let exit = error.exit_code.map_or(Exit::Failed, Exit::Code);
        if !problems.is_empty()
            && let Some(build) = self.builds.get(name)
        {
            for problem in problems {
                printer::formatted_message(&build.dockerfile.render(Severity::Error, problem, self.color));
            }
        } else {
            printer::message(&format!("error: {name}: {}", error.message));
        }
        if let Some(build) = self.builds.get_mut(name) {
            let failed = build.state.failed_step().and_then(|index| build.last_lines.get(&index));
            if let Some(lines) = failed.filter(|lines| !lines.is_empty()) {
                printer::message("last output of the step:");
                for line in lines.lines() {
                    printer::message(&format!("  {}", printer::inert_line(&line)));
                }
            }
            if let Some((_, path)) = build.log.take().and_then(|log| log.keep().ok()) {
                printer::message(&format!("whole output of the build: {}", path.display()));
            }
        }
        Failure::reported(exit)
    }

    /// Leaves the progress on the screen and stops redrawing it.
    pub(crate) fn finish(&mut self) {
        self.progress.finish();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(steps: &[&str]) -> BuildEvent {
        let step = |text: &&str| BuildStep { text: (*text).to_owned(), ..BuildStep::default() };
        BuildEvent::Plan { steps: steps.iter().map(step).collect() }
    }

    fn step(index: usize, state: StepState) -> BuildEvent {
        BuildEvent::Step { index, state, millis: 0 }
    }

    #[test]
    fn line_shows_the_running_step() {
        use StepState::{Cached, Done, Running};
        let mut state = BuildState::default();
        let mut shown = |event: &BuildEvent| {
            let line = state.fold(event)?;
            Some(format!("{}{}", if line.is_news { "" } else { "(" }, line.text))
        };
        assert_eq!(shown(&plan(&["COPY . .", "RUN npm ci", "RUN npm test"])), None);
        assert_eq!(shown(&step(0, Cached)), None);
        assert_eq!(shown(&step(1, Running)).as_deref(), Some("build 2/3  RUN npm ci"));
        assert_eq!(shown(&step(2, Running)).as_deref(), Some("build 3/3  RUN npm test"));
        assert_eq!(shown(&step(2, Done)).as_deref(), Some("(build 2/3  RUN npm ci"));
        assert_eq!(shown(&step(1, Done)), None);
        let done = BuildEvent::Done { id: "sha256:1".to_owned(), size: 5_000_000, cached: 1 };
        assert_eq!(shown(&done).as_deref(), Some("built  5.0MB  1 of 3 steps cached"));
        assert_eq!(shown(&step(9, Running)), None, "a step that the plan does not have");
    }

    #[test]
    fn settings_do_not_count_as_steps_of_the_cache() {
        let steps = [false, true, false].map(|is_setting| BuildStep { is_setting, ..BuildStep::default() }).to_vec();
        let mut state = BuildState::default();
        state.fold(&BuildEvent::Plan { steps });
        let done =
            |cached| state.fold(&BuildEvent::Done { id: "sha256:1".to_owned(), size: 0, cached }).map(|line| line.text);
        assert_eq!(
            [0, 1, 2].map(done).map(Option::unwrap),
            ["built  0B", "built  0B  1 of 2 steps cached", "built  0B  all steps cached"]
        );
    }

    #[test]
    fn long_instruction_is_cut() {
        let mut state = BuildState::default();
        state.fold(&plan(&[&format!("RUN {}", "x".repeat(100))]));
        let line = state.fold(&step(0, StepState::Running)).unwrap();
        assert!(line.text.ends_with("x…") && line.text.chars().count() < 75, "{}", line.text);
    }
}
