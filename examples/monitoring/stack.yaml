# Prometheus with orch's alerts, and Grafana with a dashboard. The agent needs ORCH_METRICS_ADDR=127.0.0.1:9323.
#
#   orch -f examples/monitoring/stack.yaml up -d
#   http://localhost:3000/         the dashboard; the first login is admin, admin
#   http://localhost:9090/alerts   the alerts
#
# For a cluster, name the metrics addresses of all nodes: TARGETS='192.0.2.1:9323, 192.0.2.2:9323'.
# Both servers listen only on loopback of their node; `ssh -L 3000:localhost:3000 NODE` reaches them.
name: monitoring

services:
  prometheus:
    image: prom/prometheus:v3.5.0
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --web.listen-address=127.0.0.1:9090
    network_mode: host
    configs:
      - {source: prometheus, target: /etc/prometheus/prometheus.yml}
      - {source: alerts, target: /etc/prometheus/alerts.yml}
    volumes: ["prometheus:/prometheus"]
    restart: unless-stopped

  grafana:
    image: grafana/grafana:12.1.0
    # Keeps both on one node.
    network_mode: service:prometheus
    environment:
      GF_SERVER_HTTP_ADDR: 127.0.0.1
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/orch.json
    configs:
      - {source: datasources, target: /etc/grafana/provisioning/datasources/orch.yml}
      - {source: providers, target: /etc/grafana/provisioning/dashboards/orch.yml}
      - {source: dashboard, target: /etc/grafana/dashboards/orch.json}
    volumes: ["grafana:/var/lib/grafana"]
    restart: unless-stopped

configs:
  alerts: {file: alerts.yml}
  dashboard: {file: dashboard.json}
  prometheus:
    content: |
      global:
        scrape_interval: ${INTERVAL:-15s}
        evaluation_interval: ${INTERVAL:-15s}
      rule_files: [alerts.yml]
      scrape_configs:
        - job_name: orch
          static_configs:
            - targets: [${TARGETS:-127.0.0.1:9323}]
  datasources:
    content: |
      apiVersion: 1
      datasources:
        - {name: Prometheus, type: prometheus, access: proxy, url: "http://127.0.0.1:9090", isDefault: true}
  providers:
    content: |
      apiVersion: 1
      providers:
        - {name: orch, type: file, options: {path: /etc/grafana/dashboards}}

volumes:
  prometheus: {}
  grafana: {}
