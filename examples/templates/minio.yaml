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
      cmd: [server, /data, --console-address, ":9001"]
      environment: [MINIO_ROOT_USER=admin, "MINIO_ROOT_PASSWORD=${secret:{{ password }}}"]
      expose: [9001]
    volume:
      - {type: local, src: {{ volume }}, mount_destination: /data}
    healthcheck: {type: http, endpoint: /minio/health/cluster, port: 9000, timeout: 30s, start_period: 5m}
    backup: {pause: true}
nodes:
  here:
    allocations: [main]
    peer: {{ node }}
metadata:
  name: {{ name }}
