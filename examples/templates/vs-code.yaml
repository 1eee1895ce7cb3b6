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
      # The site's login protects it, so it needs no password of its own.
      cmd: [--auth, none, --bind-addr, "0.0.0.0:8080", /home/coder/project]
      environment: {{ variables }}
      expose: [8080]
      keep_container: true
    volume:
      - {type: local, src: {{ volume }}, mount_destination: /home/coder/project}
      # Settings and extensions.
      - {type: local, src: "{{ volume }}-settings", mount_destination: /home/coder/.local}
    # A slow answer must not end what runs in its terminals.
    healthcheck: {type: http, endpoint: /healthz, port: 8080, timeout: 30s, start_period: 5m, on_unhealthy: keep}
nodes:
  here:
    allocations: [main]
    peer: {{ node }}
metadata:
  name: {{ name }}
