# Three members, Prometheus and Grafana on one machine:
#   docker compose -f docs/deploy/compose.yml up --build --detach
#
# The members never create a group by themselves, so lost volumes cannot result in an empty one.
# Create it once:
#   docker compose -f docs/deploy/compose.yml exec a jraft-admin a:8081 init
#
# Grafana is at http://127.0.0.1:3000, Prometheus at http://127.0.0.1:9090. To send a command:
#   docker compose -f docs/deploy/compose.yml exec a counter-client counter a:8081,b:8081,c:8081 add 5
#
# The first start generates the secret of the members, and a credential for Prometheus. The commands
# above find the secret in the environment of the container.
x-member: &member
  image: jraft
  build: {context: ../.., dockerfile: docs/deploy/Dockerfile}
  environment: {JRAFT_SECRET_FILE: /secret/jraft.secret}
  depends_on: {secrets: {condition: service_completed_successfully}}
  restart: unless-stopped
  stop_grace_period: 45s                # longer than a shutdown can take

services:
  secrets:
    image: jraft
    build: {context: ../.., dockerfile: docs/deploy/Dockerfile}
    volumes: ["secret:/secret", "monitor:/monitor"]
    command:
    - sh
    - -ec
    - |
      test -e /secret/jraft.secret || jraft-admin new-secret /secret/jraft.secret
      test -e /monitor/prometheus.pem ||
        jraft-admin new-credential /monitor/prometheus.pem --role monitor --secret /secret/jraft.secret
      chmod 644 /monitor/prometheus.pem  # Prometheus runs as another user
  a:
    <<: *member
    command: counter-server /data counter a:8081 --seeds a:8081,b:8081,c:8081 --listen 0.0.0.0:8081 --status 0.0.0.0:9090
    volumes: ["data-a:/data", "secret:/secret:ro"]
  b:
    <<: *member
    command: counter-server /data counter b:8081 --seeds a:8081,b:8081,c:8081 --listen 0.0.0.0:8081 --status 0.0.0.0:9090
    volumes: ["data-b:/data", "secret:/secret:ro"]
  c:
    <<: *member
    command: counter-server /data counter c:8081 --seeds a:8081,b:8081,c:8081 --listen 0.0.0.0:8081 --status 0.0.0.0:9090
    volumes: ["data-c:/data", "secret:/secret:ro"]

  prometheus:
    image: prom/prometheus
    ports: ["127.0.0.1:9090:9090"]
    depends_on: {secrets: {condition: service_completed_successfully}}
    volumes: ["../monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro", "monitor:/monitor:ro"]
    configs: [{source: prometheus, target: /etc/prometheus/prometheus.yml}]
  grafana:
    image: grafana/grafana
    ports: ["127.0.0.1:3000:3000"]
    environment: {GF_AUTH_ANONYMOUS_ENABLED: "true", GF_AUTH_ANONYMOUS_ORG_ROLE: Admin}
    volumes: ["../monitoring/dashboard.json:/dashboards/jraft.json:ro"]
    configs:
    - {source: datasource, target: /etc/grafana/provisioning/datasources/prometheus.yml}
    - {source: dashboards, target: /etc/grafana/provisioning/dashboards/jraft.yml}

volumes: {data-a: , data-b: , data-c: , secret: , monitor: }

configs:
  prometheus:
    content: |
      global: {scrape_interval: 10s, evaluation_interval: 10s}
      rule_files: [alerts.yml]
      scrape_configs:
      - job_name: jraft
        scheme: https
        tls_config:
          ca_file: /monitor/prometheus.pem
          cert_file: /monitor/prometheus.pem
          key_file: /monitor/prometheus.pem
        static_configs: [{targets: ["a:9090", "b:9090", "c:9090"]}]
  datasource:
    content: |
      apiVersion: 1
      datasources: [{name: Prometheus, type: prometheus, url: "http://prometheus:9090", isDefault: true}]
  dashboards:
    content: |
      apiVersion: 1
      providers: [{name: jraft, type: file, options: {path: /dashboards}}]
