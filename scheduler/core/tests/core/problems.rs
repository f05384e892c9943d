//! Problems that take minutes or hours to begin.

use std::collections::BTreeMap;

use orch_core::{Command, Now, StartRun};
use orch_spec::assignment::NodeReport;

use crate::cluster::up;
use crate::fleet::Fleet;

const MINUTE_MS: u64 = 60_000;

fn messages(fleet: &Fleet) -> Vec<String> {
    fleet.state.problems(Now { log: fleet.clock, wall: fleet.clock }).into_iter().map(|it| it.message).collect()
}

#[test]
fn run_that_keeps_its_schedule_skipping_for_an_hour_is_a_problem() {
    let mut fleet = Fleet::new(1);
    up(&mut fleet, "services: {dump: {image: dump, deploy: {mode: replicated-job}, x-schedule: '*/10 * * * *'}}");
    // The node never reports an exit.
    let mut after = |minutes: u64| {
        fleet.clock += minutes * MINUTE_MS;
        let run = StartRun { stack: "web".to_owned(), job: "dump".to_owned(), scheduled_at: Some(fleet.clock) };
        fleet.apply(Command::StartRun(run)).result.expect("it is a job");
        messages(&fleet)
    };
    assert_eq!((after(10), after(50)), (vec![], vec![]));
    assert_eq!(after(20), ["run 1 of job dump of stack web does not end: the later runs of its schedule are skipped"]);
}

#[test]
fn blocked_tunnel_is_a_problem_once_both_nodes_have_settled() {
    let mut fleet = Fleet::new(2);
    let report = |fleet: &mut Fleet, failures| fleet.report(&"n1".into(), NodeReport::Underlay(failures));
    report(&mut fleet, BTreeMap::from([("n2".into(), "no packet arrives".to_owned())]));
    assert_eq!(messages(&fleet), [""; 0]);
    fleet.pass(3 * MINUTE_MS);
    assert_eq!(messages(&fleet), ["containers on host-n1 do not reach those on host-n2: no packet arrives"]);
    report(&mut fleet, BTreeMap::new());
    assert_eq!(messages(&fleet), [""; 0]);
}
