//! Docker's own client on a test host.

use crate::host::{Host, RUN};
use crate::machine::Place;
use crate::output::Output;

/// Makes the client the host's `docker`.
pub fn install(host: &Host) {
    let client = orch_test_needs::cached_program("docker-cli");
    let link = "mount -t tmpfs tmpfs /usr/local/bin; ln -s $client /usr/local/bin/docker";
    host.sh(Place::Host, &format!("client=$(realpath $(command -v {client})); {link}"));
}

/// Runs a script in which `docker` talks to the host's socket.
#[must_use]
pub fn run(host: &Host, script: &str) -> Output {
    host.bash(&format!("set -euo pipefail; {script}")).env("DOCKER_HOST", &format!("unix://{RUN}/docker.sock")).run()
}
