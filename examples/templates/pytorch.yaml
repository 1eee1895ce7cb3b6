version: "V1"
allocations:
  main:
    type: task
    executor: docker
    resources:
      cpu: {cores: {{ cores }}}
      ram: {size: {{ ram }}}
      disk: {size: {{ disk }}}
      gpus: {{ gpus }}
    execution:
      type: docker
      image: {{ image }}
      # The image has no folder /results.
      entrypoint: [sh, -c, 'mkdir -p /results && exec "$@"', sh]
      cmd: {{ command }}
      environment: {{ variables }}
      shm_size: 1g
    volume: {{ volumes }}
    results: [/results]
nodes:
  here:
    allocations: [main]
    peer: {{ node }}
metadata:
  name: {{ name }}
