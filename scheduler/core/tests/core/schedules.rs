//! The clock of the schedule of `x-snapshots`.

use orch_core::rules::NEWEST;
use orch_core::{Command, DataCommand, Down};

use crate::cluster::up;
use crate::fleet::Fleet;

/// The clock and the error after a failed run at time 7, a `down`, and an `up` with this schedule.
fn clock_after_restart(rules: u32, volumes: bool, schedule: &str) -> (u64, bool) {
    let stack = |schedule: &str| format!("x-snapshots: {{schedule: {schedule}}}\nservices: {{db: {{image: db}}}}");
    let mut fleet = Fleet::with_rules(1, rules);
    up(&mut fleet, &stack("24h"));
    let run =
        DataCommand::Scheduled { stack: "web".to_owned(), at: 7, repository: None, error: Some("full".to_owned()) };
    for command in
        [Command::Data(run), Command::RemoveStack(Down { stack: "web".to_owned(), volumes, ..Down::default() })]
    {
        fleet.apply(command).result.expect("the stack exists");
        fleet.settle();
    }
    assert!(fleet.state.stacks.is_empty());
    up(&mut fleet, &stack(schedule));
    let data = &fleet.state.stacks["web"].data;
    (data.scheduled_until, data.snapshot_error.is_some())
}

#[test]
fn schedule_keeps_its_clock_through_down_and_up() {
    assert_eq!([false, true].map(|volumes| clock_after_restart(NEWEST, volumes, "24h")), [(7, true); 2]);
    assert_eq!(clock_after_restart(NEWEST, false, "1h"), (0, false), "another schedule begins with a snapshot");
    assert_eq!(clock_after_restart(26, false, "24h"), (0, false), "entries of 0.2.0 replay as before");
}
