# Two web servers, and a client that reaches them by service name.
services:
  web:
    image: web
    ports: ["${PORT:-8080}:80"]
    configs:
      - source: greeting
        target: /www/hello.txt
    healthcheck:
      test: wget -qO- http://127.0.0.1/
      interval: 1s
    deploy:
      replicas: 2

  visitor:
    image: web
    command: sh -c 'while wget -qO- http://web/hello.txt; do sleep 1; done'
    depends_on:
      web:
        condition: service_healthy
    stop_grace_period: 1s

configs:
  greeting:
    content: |
      ${GREETING:-Hello from the swarm}
