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
      # The site's login protects it, so it needs no token of its own.
      cmd: [start-notebook.py, --IdentityProvider.token=, --ServerApp.root_dir=/home/jovyan/work]
      environment: {{ variables }}
      expose: [8888]
      keep_container: true
    volume:
      - {type: local, src: {{ volume }}, mount_destination: /home/jovyan/work}
    # A slow answer must not end a computation.
    healthcheck: {type: http, endpoint: /api, port: 8888, timeout: 30s, start_period: 5m, on_unhealthy: keep}
nodes:
  here:
    allocations: [main]
    peer: {{ node }}
metadata:
  name: {{ name }}
