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
      # By default it takes a thread for each core of the machine, and up to 8 GiB for earlier prompts.
      cmd: [--hf-repo, {{ model }}, --ctx-size, "{{ context }}", --threads, "{{ cores }}", --cache-ram, "512", --port, "8080"]
      environment: {{ variables }}
      expose: [8080]
    volume:
      - {type: local, src: {{ volume }}, mount_destination: /root/.cache}
    # The first start downloads the model. With `keep`, that may outlast the deadline of the deployment.
    healthcheck: {type: http, endpoint: /health, port: 8080, timeout: 30s, start_period: 2h, on_unhealthy: keep}
nodes:
  here:
    allocations: [main]
    peer: {{ node }}
metadata:
  name: {{ name }}
