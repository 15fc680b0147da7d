# Three members, Prometheus and Grafana on one machine:
#   docker compose -f docs/deploy/compose.yml up --build --detach
#
# The members never create a group by themselves, so lost volumes cannot result in an empty one.
# Create it once:
#   docker compose -f docs/deploy/compose.yml exec a jraft-admin a:8081 init
#
# Grafana is at http://127.0.0.1:3000, Prometheus at http://127.0.0.1:9090. To send a command:
#   docker compose -f docs/deploy/compose.yml exec a counter-client counter a:8081,b:8081,c:8081 add 5
x-member: &member
  image: jraft
  build: {context: ../.., dockerfile: docs/deploy/Dockerfile}
  restart: unless-stopped
  stop_grace_period: 45s                # longer than a shutdown can take

services:
  a:
    <<: *member
    command: counter-server /data counter a:8081 --seeds a:8081,b:8081,c:8081 --listen 0.0.0.0:8081 --status 0.0.0.0:9090
    volumes: ["data-a:/data"]
  b:
    <<: *member
    command: counter-server /data counter b:8081 --seeds a:8081,b:8081,c:8081 --listen 0.0.0.0:8081 --status 0.0.0.0:9090
    volumes: ["data-b:/data"]
  c:
    <<: *member
    command: counter-server /data counter c:8081 --seeds a:8081,b:8081,c:8081 --listen 0.0.0.0:8081 --status 0.0.0.0:9090
    volumes: ["data-c:/data"]

  prometheus:
    image: prom/prometheus
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["../monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro"]
    configs: [{source: prometheus, target: /etc/prometheus/prometheus.yml}]
  grafana:
    image: grafana/grafana
    ports: ["127.0.0.1:3000:3000"]
    environment: {GF_AUTH_ANONYMOUS_ENABLED: "true", GF_AUTH_ANONYMOUS_ORG_ROLE: Admin}
    volumes: ["../monitoring/dashboard.json:/dashboards/jraft.json:ro"]
    configs:
    - {source: datasource, target: /etc/grafana/provisioning/datasources/prometheus.yml}
    - {source: dashboards, target: /etc/grafana/provisioning/dashboards/jraft.yml}

volumes: {data-a: , data-b: , data-c: }

configs:
  prometheus:
    content: |
      global: {scrape_interval: 10s, evaluation_interval: 10s}
      rule_files: [alerts.yml]
      scrape_configs:
      - job_name: jraft
        static_configs: [{targets: ["a:9090", "b:9090", "c:9090"]}]
  datasource:
    content: |
      apiVersion: 1
      datasources: [{name: Prometheus, type: prometheus, url: "http://prometheus:9090", isDefault: true}]
  dashboards:
    content: |
      apiVersion: 1
      providers: [{name: jraft, type: file, options: {path: /dashboards}}]
