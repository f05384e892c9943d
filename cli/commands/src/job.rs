//! `job …`.

use std::time::Duration;

use anyhow::Result;
use orch_api::client::Client;
use orch_api::control::{ApplyResponse, ServiceView};
use orch_api::job::{JobRunView, ScheduleView};
use orch_api::query::ServiceQuery;
use orch_api::request::Expectation;
use orch_api::routes;
use orch_console::args::{JobCommand, JobRun, LogSelection, LogStyle, Logs};
use orch_console::cells::{ago, timestamp};
use orch_console::connect::connect;
use orch_console::exit::{Exit, Failure};
use orch_console::printer::{self, Format};
use orch_console::settings::Settings;
use orch_spec::request::{ExitRule, Goal, Services};
use orch_stack::follow::change;
use orch_stack::{follow, logs};
use serde::Serialize;
use tokio::time::Instant;

use crate::service;

/// How often the state of a run is read while its end is waited for.
const RUN_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a `job` command.
pub(crate) async fn run(settings: &Settings, mut command: JobCommand) -> Result<Exit> {
    let names = match &mut command {
        JobCommand::Ls { job, .. } => job.as_mut_slice(),
        JobCommand::Run(JobRun { job, .. }) | JobCommand::Logs { job, .. } | JobCommand::Rm { job, .. } => {
            std::slice::from_mut(job)
        }
    };
    orch_stack::deploy::copy::qualify(settings, names).await?;
    let client = connect(settings)?;
    match command {
        JobCommand::Ls { list, job: None } => ls(settings, &client, &list.format).await?,
        JobCommand::Ls { list, job: Some(job) } => {
            let job = Job::find(&client, &job).await?;
            print_runs(settings, &list.format, &job.runs)?;
        }
        JobCommand::Run(args) => return start(settings, &client, args).await,
        JobCommand::Logs { selection, style, run, job } => {
            let job = Job::find(&client, &job).await?;
            let run = job.run(run)?;
            return print_logs(settings, run, selection, style).await;
        }
        JobCommand::Rm { force, job, runs } => remove(settings, &client, &job, &runs, force).await?,
    }
    Ok(Exit::Done)
}

/// A job with its runs. Its JSON fields are part of the interface.
#[derive(Debug, Serialize)]
struct Job {
    id: String,
    name: String,
    stack: String,
    schedule: Option<ScheduleView>,
    /// The oldest first.
    runs: Vec<Run>,
}

#[derive(Debug, Clone, Serialize)]
struct Run {
    #[serde(flatten)]
    run: JobRunView,
    /// Id of the service that is the run.
    id: String,
    #[serde(skip)]
    service: String,
    #[serde(skip)]
    stack: String,
}

impl Job {
    async fn all(client: &Client) -> Result<Vec<Self>> {
        let services = client.call(&routes::SERVICES, [], &ServiceQuery::default()).await?;
        let mut jobs = Vec::new();
        let mut runs = Vec::new();
        for service in services {
            let Some(job) = service.job else { continue };
            let run = job.run.map(|run| Run {
                run,
                id: service.id.clone(),
                service: service.name.clone(),
                stack: service.stack.clone(),
            });
            if run.as_ref().is_none_or(|run| run.run.job == service.name) {
                let ServiceView { id, name, stack, .. } = service;
                jobs.push(Self { id, name, stack, schedule: job.schedule, runs: Vec::new() });
            }
            runs.extend(run);
        }
        runs.sort_by_key(|run| run.run.number);
        for job in &mut jobs {
            let is_own = |run: &&Run| run.stack == job.stack && run.run.job == job.name;
            job.runs = runs.iter().filter(is_own).cloned().collect();
        }
        Ok(jobs)
    }

    async fn find(client: &Client, name: &str) -> Result<Self> {
        let found = service::get(client, name).await?.service;
        let job = Self::all(client).await?.into_iter().find(|job| job.id == found.id);
        let missing =
            || Failure::new(Exit::Failed, format!("service {name} is not a job")).hint("`orch job ls` lists jobs");
        Ok(job.ok_or_else(missing)?)
    }

    /// The present state of the run with this ID.
    async fn read_run(&self, client: &Client, id: &str) -> Result<Run> {
        let run = Self::find(client, &self.id).await?.runs.into_iter().find(|run| run.id == id);
        Ok(run.ok_or_else(|| Failure::new(Exit::Failed, "the run was removed"))?)
    }

    /// The run with this number, or the latest.
    fn run(&self, number: Option<u64>) -> Result<&Run, Failure> {
        let found = match number {
            Some(number) => self.runs.iter().find(|run| run.run.number == number),
            None => self.runs.last(),
        };
        found.ok_or_else(|| {
            let what = number.map_or_else(|| "no run yet".to_owned(), |number| format!("no run {number}"));
            let hint = format!("`orch job ls {}` lists the runs that are kept", self.name);
            Failure::new(Exit::Failed, format!("job {} has {what}", self.name)).hint(hint)
        })
    }
}

/// The result of a run in a word or sentence.
fn result(run: &JobRunView) -> String {
    match (run.finished_at, run.exit_code) {
        (None, _) => "running".to_owned(),
        (Some(_), _) if !run.error.is_empty() => format!("failed: {}", run.error),
        (Some(_), Some(0)) => "completed".to_owned(),
        (Some(_), Some(code)) => format!("failed ({code})"),
        (Some(_), None) => "failed".to_owned(),
    }
}

async fn ls(settings: &Settings, client: &Client, format: &str) -> Result<()> {
    let jobs = Job::all(client).await?;
    let cells = |job: &Job| {
        let schedule = job.schedule.as_ref();
        let text = schedule.map(|schedule| match schedule.time_zone.as_str() {
            "UTC" => schedule.cron.clone(),
            zone => format!("{} {zone}", schedule.cron),
        });
        let last = job.runs.last().map(|run| format!("{} {}", result(&run.run), ago(Some(run.run.started_at))));
        let next = timestamp(schedule.and_then(|schedule| schedule.next));
        let running = job.runs.iter().filter(|run| run.run.finished_at.is_none()).count().to_string();
        vec![job.id.clone(), text.unwrap_or_default(), last.unwrap_or_default(), next, running]
    };
    let titles = ["NAME", "SCHEDULE", "LAST RUN", "NEXT RUN", "RUNNING"];
    printer::listing(&Format::parse(format)?, settings.quiet, &jobs, &titles, cells, |job| job.id.clone())
}

fn print_runs(settings: &Settings, format: &str, runs: &[Run]) -> Result<()> {
    let cells = |run: &Run| {
        let JobRunView { number, scheduled_at, started_at, finished_at, .. } = run.run;
        let times = [scheduled_at, Some(started_at), finished_at].map(timestamp);
        [vec![number.to_string()], times.to_vec(), vec![result(&run.run)]].concat()
    };
    let titles = ["RUN", "SCHEDULED", "STARTED", "FINISHED", "RESULT"];
    printer::listing(&Format::parse(format)?, settings.quiet, runs, &titles, cells, |run| run.run.number.to_string())
}

async fn start(settings: &Settings, client: &Client, args: JobRun) -> Result<Exit> {
    let deadline = args.wait_timeout.map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let job = Job::find(client, &args.job).await?;
    let done = client.call(&routes::RUN_JOB, [&job.id], &()).await?;
    printer::warnings(&done.warnings);
    let run = job.read_run(client, &done.id).await?;
    let number = run.run.number;
    if args.detach {
        printer::line(&number.to_string());
        if !args.wait {
            return Ok(Exit::Done);
        }
    }
    let ended = async {
        if !args.detach {
            let selection = LogSelection { follow: true, tail: "all".to_owned(), since: None, until: None };
            print_logs(settings, &run, selection, LogStyle::default()).await?;
        }
        loop {
            match job.read_run(client, &run.id).await?.run {
                run if run.finished_at.is_some() => return anyhow::Ok(run),
                _ => tokio::time::sleep(RUN_POLL_INTERVAL).await,
            }
        }
    };
    let run = tokio::select! {
        biased;
        run = ended => run?,
        Err(error) = check_can_start(settings, client, &job, &run) => return Err(error),
        () = tokio::time::sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
            return Err(Failure::new(Exit::Deadline, format!("run {number} has not ended yet; it continues")).into());
        }
    };
    match run.exit_code {
        Some(0) if run.error.is_empty() => Ok(Exit::Done),
        code => {
            let exit = code.filter(|code| *code != 0).map_or(Exit::Failed, Exit::Code);
            Err(Failure::new(exit, format!("run {number} of job {} {}", job.name, result(&run))).into())
        }
    }
}

/// Waits until no task of a run goes on. Fails if the run is still in progress then: a task does not start until a user acts.
async fn check_can_start(settings: &Settings, client: &Client, job: &Job, run: &Run) -> Result<()> {
    let expected = Expectation {
        stack: run.stack.clone(),
        services: Services::Present([run.service.clone()].into()),
        goal: Goal::Exited(ExitRule::default()),
        applied: ApplyResponse::default(),
    };
    let (result, _) = follow::quietly(client, settings, expected, |task| task.service == run.service).await?;
    let Some(fault) = follow::faults(result).into_iter().flatten().next() else { return Ok(()) };
    let JobRunView { job, number, finished_at: None, .. } = job.read_run(client, &run.id).await?.run else {
        return Ok(());
    };
    let text = format!("run {number} of job {job} cannot start: {}", fault.cause);
    let hint = format!("it starts once that changes; `orch job rm -f {job} {number}` removes it");
    Err(Failure::new(Exit::Failed, text).hint(hint).into())
}

async fn print_logs(settings: &Settings, run: &Run, select: LogSelection, style: LogStyle) -> Result<Exit> {
    let args = Logs {
        select,
        timestamps: style.timestamps,
        no_log_prefix: style.no_log_prefix,
        no_color: style.no_color,
        index: None,
        services: vec![run.service.clone()],
    };
    logs::print_stack_logs(settings, &run.stack, args).await
}

async fn remove(settings: &Settings, client: &Client, name: &str, numbers: &[u64], force: bool) -> Result<()> {
    let job = Job::find(client, name).await?;
    let mut services = Vec::new();
    for number in numbers {
        let run = job.run(Some(*number))?;
        if run.run.finished_at.is_none() && !force {
            let message = format!("run {number} of job {} is in progress", job.name);
            return Err(Failure::new(Exit::Failed, message).hint("--force stops and removes it").into());
        }
        if run.service == job.name {
            let message = format!("run {number} belongs to the stack: `orch up` started it");
            return Err(Failure::new(Exit::Failed, message).hint("`orch rm` removes its containers").into());
        }
        services.push(run.service.clone());
    }
    // The anonymous volumes of the runs are removed too.
    change::remove_services(settings, client, &job.stack, services.into_iter().collect(), true).await?;
    for number in numbers {
        printer::line(&number.to_string());
    }
    Ok(())
}
