# Prometheus configuration for one node. For metrics about requests, enable the prometheus plugin:
#   curl http://127.0.0.1:8001/plugins -d name=prometheus -d config.status_code_metrics=true \
#     -d config.latency_metrics=true -d config.bandwidth_metrics=true -d config.upstream_health_metrics=true
# See docs/reference/metrics.md.
global:
  scrape_interval: 15s

scrape_configs:
  - job_name: troop
    metrics_path: /metrics
    static_configs:
      - targets:
          - 127.0.0.1:8007
