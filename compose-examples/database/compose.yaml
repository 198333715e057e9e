services:
  db:
    image: examples
    command: postgres-server
    user: postgres
    stop_signal: SIGINT
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/password
    secrets: [password]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck:
      test: pg_isready -h 127.0.0.1
      interval: 2s
      start_period: 10m

  backup:
    image: examples
    command:
      - sh
      - -ec
      - |
        export PGPASSWORD=$$(cat /run/secrets/password)
        pg_dump --host=db --username=postgres --file=/backups/$$(date +%Y-%m-%d-%H%M%S).sql
        ls -t /backups/*.sql | tail -n +8 | xargs -r rm   # keeps the last 7
    secrets: [password]
    volumes: ["backups:/backups"]
    deploy:
      mode: replicated-job
      x-schedule: "30 2 * * *"

volumes:
  data:
    x-copies: 1
  backups:

secrets:
  password:
    file: password
