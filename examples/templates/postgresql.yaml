version: "V1"
allocations:
  main:
    type: service
    executor: docker
    failure_recovery: one_for_one
    resources:
      cpu: {cores: {{ cores }}}
      ram: {size: {{ ram }}}
      disk: {size: {{ disk }}}
      gpus: {{ gpus }}
    execution:
      type: docker
      image: {{ image }}
      environment: ["POSTGRES_PASSWORD=${secret:{{ password }}}", PGDATA=/data/rows]
    volume:
      - {type: local, src: {{ volume }}, mount_destination: /data}
    # The server that sets a new database up answers too, but not over TCP.
    healthcheck: {type: command, exec: [pg_isready, -h, 127.0.0.1, -U, postgres], interval: 10s, start_period: 5m, on_unhealthy: keep}
    backup: {command: [psql, -U, postgres, -c, CHECKPOINT], pause: true}
nodes:
  here:
    allocations: [main]
    peer: {{ node }}
metadata:
  name: {{ name }}
