# Scrape jobs for an installation with two cells: see docs/scaling.md#monitoring.
# deploy/prometheus/prometheus.yml has the alert rules, and the settings for TLS and a token.
scrape_configs:
  - job_name: tercet
    static_configs:
      - targets: ["a1:7300", "a2:7300", "a3:7300"]
        labels: {installation: prod, cluster: prod-0}
      - targets: ["b1:7300", "b2:7300", "b3:7300"]
        labels: {installation: prod, cluster: prod-1}
  - job_name: tercet-topics
    metrics_path: /metrics/topics
    params: {match: ["*"]}
    static_configs:
      - targets: ["a1:7300", "b1:7300"]
        labels: {installation: prod, cluster: prod}
