scope: db
log:
  level: WARNING
restapi:
  listen: 0.0.0.0:8008
watchdog:
  mode: "off"  # containers have none. A deposed primary confirms nothing, because it has no standby
etcd:
  hosts: postgres-etcd:2379
  use_proxies: true  # keeps to the virtual IP, which never changes

# Only the first start reads this section. Later, use `patronictl edit-config`.
bootstrap:
  # Each minute the archive closes a segment of the log, and commits wait until a standby has all its megabytes.
  initdb: [data-checksums, {encoding: UTF8}, {locale: C.UTF-8}, {wal-segsize: "2"}]
  dcs:
    # Seconds until a standby replaces a dead primary. It must be at least loop_wait + 2 * retry_timeout.
    # Later versions of Patroni than Debian 12's raise it to 20.
    ttl: 15
    loop_wait: 1
    retry_timeout: 7  # a primary that cannot reach etcd for this long stops taking writes
    synchronous_mode: true
    synchronous_mode_strict: true  # without a standby, commits wait
    postgresql:
      use_pg_rewind: true
      parameters:
        wal_keep_size: 1GB  # how far a standby may fall behind while it is off

postgresql:
  listen: 0.0.0.0:5432
  data_dir: /var/lib/postgresql/data
  pgpass: /tmp/pgpass
  use_unix_socket: true
  pre_promote: python3 /etc/postgres-ha/member.py catch-up
  remove_data_directory_on_rewind_failure: true
  basebackup: {checkpoint: fast}
  pg_hba:
    - local all all peer
    - host all all all scram-sha-256
    - host replication replicator all scram-sha-256
  parameters:
    unix_socket_directories: /run/postgresql
    archive_mode: "on"
    archive_command: pgbackrest archive-push %p
    archive_timeout: 60
    wal_retrieve_retry_interval: 1s
    # A standby on a dead host holds up commits for this long.
    wal_sender_timeout: 10s
    wal_receiver_timeout: 10s
