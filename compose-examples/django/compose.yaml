x-application: &application
  image: django-shop
  build: .
  secrets: [password]

services:
  nginx:
    image: examples
    command: nginx -g "daemon off;"
    stop_signal: SIGQUIT
    x-domains: ["${DOMAIN:-django.localhost},port=80"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro", "static:/static:ro"]
    depends_on: [web]

  web:
    <<: *application
    command: gunicorn --bind 0.0.0.0:8000 --workers 2 --preload shop.wsgi
    environment:
      DOMAIN: ${DOMAIN:-django.localhost}
    depends_on: &migrated
      migrate:
        condition: service_completed_successfully
      redis:
        condition: service_started

  worker:
    <<: *application
    command: python3 -m django ship_orders
    init: true  # Python ignores SIGTERM if it is the first process
    depends_on: *migrated

  migrate:
    <<: *application
    command: sh -c "python3 -m django migrate && python3 -m django collectstatic --no-input"
    restart: "no"
    volumes: ["static:/static"]
    depends_on:
      db:
        condition: service_healthy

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
      start_period: 60s
      start_interval: 1s

  redis:
    image: examples
    command: redis-server --protected-mode no --save ''

volumes:
  data:
  static:

secrets:
  password:
    file: password
