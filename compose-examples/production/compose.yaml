# The service `db`. Choose standbys.yaml instead if no confirmed write may be lost.
include: [postgres.yaml]

x-release:
  rehearse: true
  checks: {web: python3 -m django smoke_test}
  prove-backups: "@daily"

x-application: &application
  build: app
  init: true  # Python ignores SIGTERM if it is the first process
  mem_limit: 256m
  environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: "secret://db_password"}
  depends_on:
    migrate: {condition: service_completed_successfully}

services:
  web:
    <<: *application
    command: gunicorn --bind 0.0.0.0:8000 --threads 8 --preload shop.wsgi
    x-domains: ["${DOMAIN},port=8000"]
    # Both replicas run on the node that has the uploads, and fail over with them.
    volumes: ["uploads:/uploads"]
    deploy:
      replicas: 2
      update_config: {order: start-first}  # two versions can share the uploads

  worker:
    <<: *application
    command: python3 -m django ship_orders

  migrate:
    <<: *application
    command: python3 -m django migrate
    deploy:
      restart_policy: {delay: 5s, max_attempts: 4}  # the database may just be changing its primary
    depends_on:
      db: {condition: service_healthy}

  report:
    <<: *application
    command: python3 -m django report_orders
    deploy: {mode: replicated-job, x-schedule: "@daily"}

volumes:
  uploads:
    x-copies: {count: 1, every: 15s, failover: 30s}
    x-backups: {to: "${BACKUPS}", secret: shop-backups}

secrets:
  db_password:
    content: ${DB_PASSWORD}
