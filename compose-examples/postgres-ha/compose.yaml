# Include this file in a stack that defines the secrets db_password and db_archive. Clients connect to db:5432.
x-common: &common
  build: .
  user: postgres
  init: true
  networks: [postgres]

services:
  # Passes each connection to the current primary.
  db:
    <<: *common
    command: haproxy -f /etc/haproxy/haproxy.cfg
    networks: [default, postgres]
    volumes: ["./files/haproxy.cfg:/etc/haproxy/haproxy.cfg:ro"]
    # It stays ready during a failover. If no primary follows, `status` says so.
    x-readiness: {url: "http://localhost:8008/primary", interval: 1s, retries: 40}
    x-start-timeout: 10m
    x-clone: {replicas: 1, restore: []}
    deploy:
      replicas: 2

  postgres:
    <<: *common
    hostname: postgres{{.Task.Slot}}
    entrypoint: [python3, /etc/postgres-ha/member.py]
    command: [start]
    environment:
      PATRONI_NAME: postgres{{.Task.Slot}}
      # Patroni caches names for ten minutes, and a new task has a new address.
      PATRONI_RESTAPI_CONNECT_ADDRESS: "{{.Task.Address}}:8008"
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: "{{.Task.Address}}:5432"
      PATRONI_SUPERUSER_USERNAME: postgres
      PATRONI_SUPERUSER_PASSWORD: secret://db_password
      PATRONI_REPLICATION_USERNAME: replicator
      PATRONI_REPLICATION_PASSWORD: secret://db_password
      PATRONICTL_CONFIG_FILE: /etc/postgres-ha/patroni.yaml
      PGPASSWORD: secret://db_password  # for `psql -h db`
      PGBACKREST_CONFIG: /run/secrets/db_archive
      PGBACKREST_STANZA: db
      PGBACKREST_PG1_PATH: /var/lib/postgresql/data
      PGBACKREST_LOG_LEVEL_FILE: "off"
      # Each request to S3 may take 100 ms, so several segments of the log go at once, in both directions.
      PGBACKREST_ARCHIVE_ASYNC: "y"
      PGBACKREST_PROCESS_MAX: "8"
      PGBACKREST_SPOOL_PATH: /tmp/pgbackrest-spool  # losing it costs only some requests
    secrets: [db_archive]
    volumes:
      - postgres:/var/lib/postgresql
      - ./files/member.py:/etc/postgres-ha/member.py:ro
      - ./files/patroni.yaml:/etc/postgres-ha/patroni.yaml:ro
    # An update continues only when the new task replicates.
    x-readiness:
      command: >-
        psql -Atc "SELECT NOT pg_is_in_recovery() OR EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming')"
        | grep -qx t
      interval: 2s
    x-start-timeout: 1h
    pre_stop:
      - command: [timeout, "60", python3, /etc/postgres-ha/member.py, hand-over]
    stop_grace_period: 2m
    x-clone:
      replicas: 1
      environment: {CLONE: "true"}
      restore: [restore-clone]
    # Not `x-ordered`: after a stop of all tasks, the first one may be a standby that needs the others to become ready.
    deploy: &one-for-each-host
      replicas: 3
      placement: {max_replicas_per_node: 1}

  # Patroni's election.
  postgres-etcd:
    <<: *common
    hostname: etcd{{.Task.Slot}}
    command: [python3, /etc/postgres-ha/election.py]
    environment:
      ETCD_NAME: etcd{{.Task.Slot}}
      ETCD_DATA_DIR: /var/lib/postgresql/data
      ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd{{.Task.Slot}}:2380
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd{{.Task.Slot}}:2379
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      # With version 3 of the API, an election in etcd would renew the lease of a dead primary.
      ETCD_ENABLE_V2: "true"
    volumes:
      - postgres-etcd:/var/lib/postgresql
      - ./files/election.py:/etc/postgres-ha/election.py:ro
    # A clone holds an election of its own.
    x-clone:
      replicas: 1
      environment: {ETCD_DATA_DIR: /var/lib/postgresql/clone, ETCD_INITIAL_CLUSTER: "etcd1=http://etcd1:2380"}
      restore: []
    x-readiness: {url: "http://localhost:2379/health", interval: 2s}
    x-start-timeout: 10m  # the first member waits until another host has the image
    stop_grace_period: 5s
    deploy:
      <<: *one-for-each-host
      labels: {swarm.quorum: postgres-etcd}  # planned work keeps a majority of them

  # Checks the archive, and makes a base backup if one is due. Both need the primary's files, so the primary runs them.
  postgres-archive:
    <<: *common
    # A failover must not be reported as a broken archive. It can fail the running command, so only a second error counts.
    # psql exits with 2 while it has no connection.
    command:
      - sh
      - -c
      - |
        for pause in 0 10 20 30; do
          sleep $$pause
          psql -h db -c "COPY (SELECT WHERE false) TO PROGRAM 'python3 /etc/postgres-ha/member.py archive'" && exit
          [ $$? = 2 ] || [ $$((errors += 1)) = 1 ] || break
        done
        exit 1
    environment:
      PGPASSWORD: secret://db_password
    deploy:
      mode: replicated-job
      x-schedule: "*/5 * * * *"
      x-timeout: 12h
      restart_policy: {condition: none}

networks:
  postgres:  # etcd and Patroni's API have no passwords, so applications stay out of it

volumes:
  postgres:
    name: "{{.Service.Name}}-{{.Task.Slot}}"
  postgres-etcd:
    name: "{{.Service.Name}}-{{.Task.Slot}}"
