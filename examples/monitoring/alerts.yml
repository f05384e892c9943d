# Alerts for orch, as rules of Prometheus.
groups:
  - name: orch
    rules:
      - alert: OrchAgentDown
        expr: up{job="orch"} == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "The agent at {{ $labels.instance }} does not answer"}

      - alert: OrchProblem
        expr: orch_problem == 1
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.kind }} of {{ $labels.stack }} {{ $labels.object }}; `orch status` says more"}

      - alert: OrchNotificationFailing
        expr: orch_notification_failing == 1
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "A receiver accepts no messages; `orch notify ls` says why"}

      - alert: OrchNoLeader
        expr: orch_raft_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "Nothing can be changed, because {{ $labels.instance }} knows no leader"}

      - alert: OrchQuorumAtRisk
        expr: orch_raft_tolerated_failures < 1 and orch_raft_voters > 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "One more failure of a manager is too many"}

      - alert: OrchBackupFailed
        expr: orch_backup_failed == 1
        labels: {severity: warning}
        annotations: {summary: "No manager could write the last scheduled backup"}

      - alert: OrchSlowDisk
        expr: histogram_quantile(0.99, rate(orch_raft_fsync_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The disk of {{ $labels.instance }} is too slow for the log"}

      - alert: OrchLeaderKeepsChanging
        expr: increase(orch_raft_leader_changes_total[1h]) > 3
        labels: {severity: warning}
        annotations: {summary: "The leader keeps changing"}

      - alert: OrchSiteCertificateNotRenewed
        expr: orch_ingress_certificate_expiry_time_seconds - time() < 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations: {summary: "The certificate of {{ $labels.host }} is not renewed"}

      - alert: OrchSiteFails
        expr: sum by (host, service) (rate(orch_ingress_requests_total{code=~"5.."}[5m])) > 1
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "The site {{ $labels.host }} fails"}

      - alert: OrchSitesSlow
        expr: histogram_quantile(0.9, rate(orch_ingress_request_duration_seconds_bucket[5m])) > 2
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "Sites are slow on {{ $labels.instance }}"}

      - alert: OrchNamesDoNotResolve
        expr: rate(orch_dns_queries_total{rcode="SERVFAIL"}[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Names do not resolve on {{ $labels.instance }}"}

      - alert: OrchNodeDown
        expr: orch_node_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "Node {{ $labels.node }} is down"}

      - alert: OrchSnapshotFailed
        expr: orch_snapshot_failed == 1
        labels: {severity: warning}
        annotations: {summary: "A scheduled snapshot of {{ $labels.stack }} or its backup has failed"}

      - alert: OrchBackupAtRisk
        expr: orch_stack_backup_error == 1 or orch_stack_backup_missing_mounts > 0
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "The backups of {{ $labels.stack }} are late or incomplete; `orch ls` says why"}

      - alert: OrchReplicasMissing
        expr: orch_service_tasks_running < orch_service_tasks_desired unless orch_service_is_job == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Replicas of {{ $labels.stack }}/{{ $labels.service }} are missing"}

      - alert: OrchContainerKeepsRestarting
        expr: increase(orch_container_restarts_total[10m]) > 3
        labels: {severity: warning}
        annotations: {summary: "Container {{ $labels.name }} keeps restarting"}

      - alert: OrchDiskFillsUp
        expr: orch_data_dir_free_bytes / orch_data_dir_size_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The disk with the data directory of {{ $labels.instance }} fills up"}

      - alert: OrchCertificateExpires
        expr: orch_certificate_expiry_time_seconds - time() < 2 * 86400
        labels: {severity: warning}
        annotations: {summary: "A certificate of the cluster expires within two days"}

      - alert: OrchAutoUpdateFailed
        expr: orch_auto_update_failed == 1
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.stack }}/{{ $labels.service }} does not run the image that its tag means"}

      - alert: OrchLogLinesDropped
        expr: increase(orch_log_lines_dropped_total[10m]) > 0
        labels: {severity: warning}
        annotations: {summary: "A log driver of {{ $labels.instance }} has lost lines"}
