services:
  web:
    build: .
    x-domains: ["${DOMAIN:?set it to the name of your site},port=8000"]
    init: true  # Python ignores SIGTERM if it is the first process
    secrets: [password]
    depends_on:
      db:
        condition: service_healthy
    deploy:
      replicas: 3

  db:
    image: postgres:17
    stop_signal: SIGINT
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/password
    secrets: [password]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck:
      test: pg_isready -h 127.0.0.1
      start_period: 60s
      start_interval: 1s

volumes:
  data:
    x-copies: 1
    labels:
      swarm.single-writer: "true"

secrets:
  password:
    name: guestbook-password
    external: true
