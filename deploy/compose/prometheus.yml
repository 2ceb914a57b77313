# Prometheus configuration for docker-compose.cluster.yml.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: troop
    metrics_path: /metrics
    dns_sd_configs:
      - names: [troop, follower]
        type: A
        port: 8100
