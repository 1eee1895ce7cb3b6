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
      cmd: [--model, {{ model }}]
      environment: {{ variables }}
      shm_size: 2g
      expose: [8000]
    volume:
      - {type: local, src: models, mount_destination: /root/.cache/huggingface}
nodes:
  here:
    allocations: [main]
    peer: {{ node }}
metadata:
  name: {{ name }}
