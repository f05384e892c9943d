//! The agent's memory while stacks come and go: see `tests/bench/memory`.

use std::time::Duration;

use orch_tests::host::Host;

/// Stacks that come and go at the same time.
const WORKERS: usize = 4;
/// Stacks between two readings.
const STEP: usize = 200;
/// The pause before a reading: an idle agent returns free memory to the kernel.
const REST: Duration = Duration::from_secs(3);

const STACK: &str = "
services:
  db:
    image: busybox
    command: [sh, -c, 'echo row >/data/row; echo started; exec sleep infinity']
    volumes: ['data:/data']
    ports: ['80']
volumes: {data: {}}
";

fn main() {
    let stacks: usize = std::env::args().nth(1).and_then(|word| word.parse().ok()).unwrap_or(3000);
    let host = Host::with_busybox();
    host.stack(STACK);
    let process = host.path(format!("/proc/{}", host.agent().expect("the agent runs").pid));
    println!("stacks  anonymous memory, KiB  descriptors");
    for first in (0..stacks).step_by(STEP) {
        let cycle = |worker| {
            for number in (first + worker..first + STEP).step_by(WORKERS) {
                let name = format!("stack{number}");
                host.orch(&["-p", &name, "up", "-d"]).ok();
                host.orch(&["-p", &name, "down", "-v", "-t", "0"]).ok();
            }
        };
        std::thread::scope(|scope| (0..WORKERS).for_each(|worker| drop(scope.spawn(move || cycle(worker)))));
        std::thread::sleep(REST);
        let status = std::fs::read_to_string(process.join("status")).expect("the agent runs");
        let memory = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next());
        let descriptors = std::fs::read_dir(process.join("fd")).map_or(0, Iterator::count);
        println!("{:6}  {:>21}  {descriptors:11}", first + STEP, memory.unwrap_or_default());
    }
}
