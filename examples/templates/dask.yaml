version: "V1"
allocations:
  worker:
    type: service
    executor: docker
    failure_recovery: one_for_one
    replicas: {{ workers }}
    spread: true
    wait_for: {scheduler: healthy}
    resources:
      cpu: {cores: {{ cores }}}
      ram: {size: {{ ram }}}
      disk: {size: {{ disk }}}
      gpus: {{ gpus }}
    execution:
      type: docker
      image: {{ image }}
      cmd: [dask, worker, "tcp://scheduler:8786", --dashboard-address, ":8790"]
      environment: {{ variables }}
    # A task that holds Python's lock delays the answer.
    healthcheck: {type: http, endpoint: /health, port: 8790, timeout: 30s, start_period: 10m, on_unhealthy: keep}
  scheduler:
    type: service
    executor: docker
    failure_recovery: one_for_one
    resources: {cpu: {cores: 0.5}, ram: {size: 2}, disk: {size: 2}}
    execution:
      type: docker
      image: {{ image }}
      cmd: [dask, scheduler]
      environment: {{ variables }}
      expose: [8787]
    healthcheck: {type: http, endpoint: /health, port: 8787, timeout: 30s, start_period: 10m, on_unhealthy: keep}
nodes:
  first:
    allocations: [scheduler, worker]
metadata:
  name: {{ name }}
