# Prometheus, with service discovery for the whole swarm, and alerts.
services:
  prometheus:
    build: prometheus
    image: prometheus
    command: --config.file=/etc/prometheus/prometheus.yaml --storage.tsdb.path=/prometheus
    ports: ["${PORT:-9090}:9090"]
    extra_hosts: ["manager=host-gateway"] # the node that it runs on
    networks: [swarm]
    configs:
      - {source: settings, target: /etc/prometheus/prometheus.yaml}
      - {source: rules, target: /etc/prometheus/rules.yaml}
      - {source: authority, target: /etc/prometheus/ca.pem}
    secrets: [metrics-token]
    volumes: ["data:/prometheus"]
    deploy:
      placement:
        constraints: [node.role == manager]

configs:
  settings:
    file: prometheus.yaml
  rules:
    file: rules.yaml
  authority:
    file: ${SWARM_CA:-/var/lib/swarm-lab/${SWARM_LAB:-default}/m1/certificates/ca.pem}

secrets:
  metrics-token:
    file: ${METRICS_TOKEN:-/var/lib/swarm-lab/${SWARM_LAB:-default}/metrics-token}

networks:
  swarm: # the network of services that belong to no stack
    name: default
    external: true

volumes:
  data:
