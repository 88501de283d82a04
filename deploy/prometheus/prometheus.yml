# Scrapes the cluster that `make run` starts. For production, replace the targets and the cluster label, and add to each job:
#
#   scheme: https
#   tls_config: {ca_file: /etc/prometheus/tercet-ca.pem}              # only for a private CA
#   authorization: {credentials_file: /etc/prometheus/tercet.token}   # a token with the monitor scope
#
# examples/prometheus-cells.yml has the targets and labels for an installation with cells.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: tercet
    static_configs: &nodes
      - targets: ["127.0.0.1:7301", "127.0.0.1:7302", "127.0.0.1:7303"]
        labels: {cluster: dev}

  # Series per topic and group, for up to 1,000 topics. Beyond that, use one job per prefix, such as "orders*".
  - job_name: tercet-topics
    metrics_path: /metrics/topics
    params: {match: ["*"]}
    static_configs: *nodes

  # Series per job queue, for the dashboard. With a monitor token, name the queues: params: {queue: ["bull:mail", "celery"]}.
  # Remove this job if you use no job framework.
  - job_name: tercet-job-queues
    metrics_path: /v1/job-queues/metrics
    static_configs: *nodes
