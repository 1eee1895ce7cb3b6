# /etc/patroni/config.yml on each of three hosts.
# docs/site/high-availability.md fills in the variables with envsubst.
scope: dms
name: "${ADDRESS}"
restapi:
  listen: "${ADDRESS}:8008"
  connect_address: "${ADDRESS}:8008"
  authentication: {username: patroni, password: "${CLUSTER_PASSWORD}"}
  # Workloads can connect to this port, and without TLS the password would cross the network as plain text.
  verify_client: required
  certfile: /etc/etcd/dms.crt
  keyfile: /etc/etcd/dms.key
  cafile: /etc/etcd/dms.crt
ctl:
  certfile: /etc/etcd/dms.crt
  keyfile: /etc/etcd/dms.key
  cacert: /etc/etcd/dms.crt
# Each Patroni asks only the etcd of its own machine, so a silent one delays nobody.
# Keep `etcd`, which is version 2 of its API. With `etcd3`, Debian 12's Patroni 3.0.2 lets a primary that returns from
# a cut overwrite the key of its successor. All writes since the failover are then lost.
etcd:
  host: "127.0.0.1:2379"
  use_proxies: true
  protocol: https
  cert: /etc/etcd/dms.crt
  key: /etc/etcd/dms.key
  cacert: /etc/etcd/dms.crt
bootstrap:
  initdb: [{encoding: UTF8}, data-checksums]
  dcs:
    # These are the shortest times that Patroni allows. A failover then takes half a minute.
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    # A write counts only when a standby has it. Otherwise a failover loses writes, and two hosts could lead.
    synchronous_mode: true
    synchronous_mode_strict: true
    postgresql:
      # A former primary comes back as a standby by itself.
      use_pg_rewind: true
      parameters:
        max_connections: 200
        # Commits wait this long for a standby that is lost.
        wal_sender_timeout: 5s
        # A standby that stays away must not fill the disk of the primary.
        max_slot_wal_keep_size: 4GB
postgresql:
  listen: "127.0.0.1,${ADDRESS}:5432"
  connect_address: "${ADDRESS}:5432"
  bin_dir: "${POSTGRESQL_BIN}"
  data_dir: /var/lib/postgresql/dms
  remove_data_directory_on_rewind_failure: true
  authentication:
    superuser: {username: postgres, password: "${CLUSTER_PASSWORD}"}
    replication: {username: replicator, password: "${CLUSTER_PASSWORD}"}
  parameters:
    unix_socket_directories: ""
    ssl: "on"
    ssl_cert_file: /etc/etcd/postgresql.crt
    ssl_key_file: /etc/etcd/postgresql.key
  pg_hba:
    - host all,replication all 127.0.0.1/32 scram-sha-256
    - host all,replication all ${ONE}/32 scram-sha-256
    - host all,replication all ${TWO}/32 scram-sha-256
    - host all,replication all ${THREE}/32 scram-sha-256
    # Worker nodes use the site's database, too.
    - hostssl dms dms all scram-sha-256
