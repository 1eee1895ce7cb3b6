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
    execution:
      type: docker
      image: {{ image }}
      # A newer release refuses an older database until that is upgraded.
      # Its background jobs are off unless a variable asks for them, because each kind takes a process.
      # It has no login of its own, so a page of another origin must not reach it through a forwarded port.
      # Nor by a host name of its own that points here. Addresses, and names that nobody can register, are safe.
      cmd:
        - sh
        - -c
        - >-
          export MLFLOW_SERVER_ENABLE_JOB_EXECUTION=$(printenv MLFLOW_SERVER_ENABLE_JOB_EXECUTION || echo false);
          if [ -s /data/mlflow.db ]; then mlflow db upgrade sqlite:////data/mlflow.db || exit; fi;
          hosts='[[]*';
          for host in localhost main '*.localhost' '*.internal' '*.[0-9]' '*.[0-9][0-9]' '*.[0-9][0-9][0-9]';
          do hosts="$hosts,$host,$host:*"; done;
          exec mlflow server --host 0.0.0.0 --workers 1
          --allowed-hosts "$hosts,$1,$(echo "$0" | sed 's|[a-z]*://||g')"
          --cors-allowed-origins "http://*.localhost:*,$0"
          --backend-store-uri sqlite:////data/mlflow.db --artifacts-destination /data/artifacts
        - {{ web_origins }}
        - {{ host_names }}
      environment: {{ variables }}
      expose: [5000]
    volume:
      - {type: local, src: {{ volume }}, mount_destination: /data}
    healthcheck: {type: http, endpoint: /health, port: 5000, timeout: 30s, start_period: 10m}
    backup: {pause: true}
nodes:
  here:
    allocations: [main]
    peer: {{ node }}
metadata:
  name: {{ name }}
