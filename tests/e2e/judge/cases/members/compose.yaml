# The plain members: each shows in `docker inspect` or in what its service prints.
version: "3.9"
x-service: &service {image: "dms.local/base:1", init: true}
services:
  process:
    <<: *service
    image: dms.local/base:1
    platform: linux
    entrypoint: [sh, -c]
    command: ['id -u; id -G; pwd; ulimit -Sn; ulimit -Hn; cat /proc/self/oom_score_adj; echo "$$A $$B $$C $$D"']
    user: "1000:1001"
    group_add: ["2002"]
    working_dir: /tmp
    env_file: process.env
    environment: {A: own, C: True, D: 8080}
    ulimits: {nofile: {soft: 500, hard: 600}, core: 0}
    oom_score_adj: 300
    label_file: process.labels
    labels: {own: label, both: service, empty: null}
    stdin_open: true
    stop_signal: SIGINT
    stop_grace_period: 3s
    restart: "no"
    attach: false
  disk:
    <<: *service
    init: true
    read_only: true
    shm_size: 16mb
    tmpfs: ["/scratch:size=1m"]
    cap_drop: [MKNOD]
    security_opt: ["no-new-privileges:true"]
    pids_limit: 50
    command:
      - sh
      - -c
      - touch /x 2>/dev/null || echo closed; df -k /dev/shm /scratch | awk '{print $$2}'
  names:
    <<: *service
    container_name: ${COMPOSE_PROJECT_NAME}-names
    hostname: named
    domainname: example.test
    cpuset: "0"
    dns: 127.0.0.53
    dns_search: example.test
    dns_opt: ["ndots:2"]
    expose: ["9000"]
    extra_hosts: {one.test: 127.0.0.7, two.test: [127.0.0.8, 127.0.0.9]}
    deploy: {resources: {limits: {cpus: "0.25", memory: 48m, pids: 40}}}
    # It stays up, because a container gets its limit of processor time just after its start.
    command: [sh, -c, "hostname; grep ^127.*test /etc/hosts | sort; echo end; exec sleep 600"]
  alone:
    <<: *service
    network_mode: none
    configs: [{source: settings, target: /settings}]
    secrets: [word]
    command: [cat, /settings, /run/secrets/word]
configs:
  settings: {file: process.labels}
secrets:
  word: {file: process.env}
