version: "V1"
allocations:
  main:
    type: task
    executor: docker
    resources:
      cpu: {cores: {{ cores }}, limit: offer}
      ram: {size: {{ ram }}, limit: offer}
      disk:
        size: {{ disk }}
        limit: {{ disk_limit }}
      gpus: {{ gpus }}
    execution:
      type: docker
      image: {{ image }}
      cmd: {{ command }}
      environment: {{ variables }}
    volume: {{ volumes }}
    results: {{ results }}
nodes:
  here:
    allocations: [main]
    peer: {{ node }}
metadata:
  name: {{ name }}
