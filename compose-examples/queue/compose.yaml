x-application: &application
  build: .
  image: queue
  depends_on: [redis]

services:
  worker:
    <<: *application
    # The workers need not talk to each other.
    command: celery worker --concurrency 2 --loglevel info --without-gossip --without-mingle --without-heartbeat
    stop_grace_period: 10m  # longer than any job
    deploy:
      replicas: 2
      update_config: {order: start-first}  # the new worker takes jobs while the old one finishes its own

  scheduler:
    <<: *application
    command: celery beat --schedule /tmp/schedule --loglevel info
    deploy:
      labels:
        swarm.singleton: "true"

  redis:
    image: redis:7
    command: redis-server --appendonly yes --protected-mode no
    volumes: ["redis:/data"]

volumes:
  redis:
    x-copies: {count: 1, every: 10s, failover: 30s}
