services:
  web:
    build: .
    init: true  # httpd ignores SIGTERM if it is the first process
    ports: ["${PORT:-80}:80"]
    deploy:
      replicas: 3
