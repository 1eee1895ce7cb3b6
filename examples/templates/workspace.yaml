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
      # It only waits, so any image with a shell will do.
      entrypoint: [sh, -c, "trap 'exit 0' TERM; while :; do sleep 3600 & wait; done"]
      environment: {{ variables }}
      keep_container: true
    volume:
      - {type: local, src: {{ volume }}, mount_destination: {{ home_folder }}}
    healthcheck: {type: command, exec: [sh, -c, 'test -w "$0"', {{ home_folder }}], start_period: 1m, on_unhealthy: keep}
nodes:
  here:
    allocations: [main]
    peer: {{ node }}
metadata:
  name: {{ name }}
