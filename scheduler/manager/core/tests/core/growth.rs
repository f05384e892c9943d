//! Nothing in the state grows with the number of past releases, runs of jobs, or names of stacks.

use std::collections::BTreeMap;
use std::sync::Arc;

use orch_core::{Command, DataCommand, Down, Finding, FolderSurvey, PathContent, StartRun, UpOptions};
use serde_json::Value;

use crate::cluster::up;
use crate::fleet::Fleet;
use crate::world;

/// More than any list keeps of each kind of stack.
const DAYS_TO_FILL: u64 = 330;
const DAY_MS: u64 = 24 * 3_600_000;

fn apply(fleet: &mut Fleet, command: Command) {
    fleet.apply(command).result.expect("it is accepted");
    fleet.settle();
}

/// A release, a run of a job, and a stack with a new name that goes again.
fn live_through(fleet: &mut Fleet, day: u64) {
    let job = format!("job: {{image: 'app:{day}', deploy: {{mode: replicated-job}}, x-schedule: '0 * * * *'}}");
    up(fleet, &format!("services: {{site: {{image: 'app:{day}'}}, {job}}}"));
    let scheduled_at = Some(fleet.clock + 1);
    apply(fleet, Command::StartRun(StartRun { stack: "web".to_owned(), job: "job".to_owned(), scheduled_at }));

    let stack = format!("job{day}");
    let (mounts, volumes) = match day % 3 {
        0 => (format!("'/ci/{day}/out:/out'"), false),
        1 => ("'data:/data'".to_owned(), true),
        _ => (format!("'/ci/{day}/out:/out', 'data:/data'"), true),
    };
    let text = format!(
        "x-snapshots: {{schedule: 24h}}
services: {{test: {{image: 'test:{day}', hostname: test, volumes: [{mounts}]}}}}
volumes: {{data: {{}}}}"
    );

    let mut request = fleet.request(&Arc::new(world::stack(&stack, &text)), UpOptions::default());
    request.files = vec![format!("/ci/{day}/stack.yaml")];
    apply(fleet, Command::ApplyStack(request));
    let files = Finding { content: PathContent::Data, ..Finding::default() };
    let found = [(format!("/ci/{day}/out"), [("n1".into(), files)].into())].into();
    let survey = FolderSurvey { stack: stack.clone(), found, is_requested: true, ..FolderSurvey::default() };
    apply(fleet, Command::RecordFolders(survey));
    let run = DataCommand::Scheduled { stack: stack.clone(), at: fleet.clock, repository: None, error: None };
    apply(fleet, Command::Data(run));
    apply(fleet, Command::RemoveStack(Down { stack, volumes, ..Down::default() }));

    fleet.pass(DAY_MS);
    fleet.log.clear();
}

/// Counts values, not bytes: numbers get more digits.
fn count_values(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(count_values).sum::<usize>(),
        Value::Object(fields) => 1 + fields.values().map(count_values).sum::<usize>(),
        _ => 1,
    }
}

fn sizes(fleet: &Fleet) -> BTreeMap<String, usize> {
    let Ok(Value::Object(fields)) = serde_json::to_value(&fleet.state) else { panic!("a state is an object") };
    fields.iter().map(|(name, value)| (name.clone(), count_values(value))).collect()
}

#[test]
fn state_stops_growing() {
    let mut fleet = Fleet::new(1);
    (0..DAYS_TO_FILL).for_each(|day| live_through(&mut fleet, day));
    let filled = sizes(&fleet);

    (DAYS_TO_FILL..DAYS_TO_FILL + 90).for_each(|day| live_through(&mut fleet, day));

    let mut grown = Vec::new();
    for (field, size) in sizes(&fleet) {
        let before = filled.get(&field).copied().unwrap_or(0);
        if size > before + before / 20 {
            grown.push(format!("{field}: from {before} to {size} values"));
        }
    }
    assert_eq!(grown, [""; 0]);
}
