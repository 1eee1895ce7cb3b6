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
      # Add your folder below. Its files are in the folder /work.
      cmd: [sh, -c, "rm -rf /usr/share/nginx/html && ln -s /work /usr/share/nginx/html && exec nginx -g 'daemon off;'"]
      expose: [80]
    # A folder need not have a first page.
    healthcheck: {type: tcp, port: 80, start_period: 1m}
nodes:
  here:
    allocations: [main]
    peer: {{ node }}
metadata:
  name: {{ name }}
