# Scrapes three local members on the status ports 9091 to 9093.
# Usage: prometheus --config.file=prometheus.yml
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files: [alerts.yml]

scrape_configs:
- job_name: jraft                    # JraftMemberDown matches this name
  static_configs:
  - targets: ["127.0.0.1:9091", "127.0.0.1:9092", "127.0.0.1:9093"]

# To send notifications, configure an Alertmanager:
# alerting:
#   alertmanagers:
#   - static_configs:
#     - targets: ["127.0.0.1:9094"]
