x-application: &application
  image: voting
  build: .
  init: true

services:
  vote:
    <<: *application
    command: python3 -u /application/vote.py
    ports: ["${VOTE_PORT:-8083}:80"]
    networks: [front]
    depends_on: [redis]
    deploy:
      replicas: 2

  redis:
    image: examples
    command: redis-server --protected-mode no --save ''
    networks: [front, back]

  worker:
    <<: *application
    command: python3 -u /application/worker.py
    networks: [back]
    secrets: [password]
    depends_on: &database
      db:
        condition: service_healthy

  db:
    image: examples
    command: postgres-server
    user: postgres
    stop_signal: SIGINT
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/password
    networks: [back]
    secrets: [password]
    healthcheck:
      test: pg_isready -h 127.0.0.1
      interval: 2s
      start_period: 10m

  result:
    <<: *application
    command: python3 -u /application/result.py
    ports: ["${RESULT_PORT:-8084}:80"]
    networks: [back]
    secrets: [password]
    depends_on: *database

networks:
  front:
  back:

secrets:
  password:
    file: password
