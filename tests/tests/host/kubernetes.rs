//! `config --format kubernetes` and `helm`. The translation has its tests in `orch-kubernetes`.

use orch_tests::host::Host;

#[test]
fn export_reads_images_of_a_running_agent_and_starts_none() {
    let host = Host::new();
    host.stack("services:\n  cache:\n    image: redis:bookworm\n    user: redis\n");
    let export = ["config", "--format", "kubernetes"];
    host.orch(&export).ok().prints(&["clusterIP: None", "runAsNonRoot: true"]).says(&["stack.yaml:3:5", "not known"]);
    host.orch(&["config", "--format", "helm"]).code(2).says(&["-o FOLDER"]);
    host.orch(&["config", "--format", "helm", "-o", "."]).code(2).says(&["not empty"]);
    host.orch(&["config", "--format", "helm", "--services"]).code(2).says(&["--services"]);
    host.orch(&["config", "--format", "kubernetes", "-o", "./stack.yaml"]).code(2).says(&["a file of the stack"]);
    host.orch(&["config", "--with-secrets"]).code(2).says(&["--format"]);
    assert!(host.agent().is_none(), "an export has started an agent");

    host.load("redis");
    host.orch(&export).ok().prints(&["port: 6379", "runAsUser: "]).says(&["anonymous volume at `/data`"]);

    host.stack("services:\n  my_cache:\n    image: redis:bookworm\n");
    assert_eq!(host.orch(&export).code(2).says(&["ORCH0226", "stack.yaml:2:3", "my-cache"]).stdout, "");
}
