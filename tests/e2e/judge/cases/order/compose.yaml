x-base: &base {image: "dms.local/base:1", init: true, volumes: ["store:/v"]}
services:
  # It gets healthy only after `setup`, which is two levels above and waits only for starts.
  cluster:
    <<: *base
    command: [sh, -c, "echo end; sleep 900"]
    healthcheck: {test: [CMD, test, -f, /v/ready], interval: 1s, retries: 60}
    expose: ["8080", 9000-9002/tcp]
  linked:
    <<: *base
    links: [cluster]
    command: [sh, -c, "echo end; sleep 900"]
  setup:
    <<: *base
    depends_on: {linked: {condition: service_started}, debug: {condition: service_started, required: false}}
    command: [sh, -c, "echo 1 > /v/ready; sleep 1; echo 2 > /v/done"]
  after-health:
    <<: *base
    depends_on: {cluster: {condition: service_healthy}}
    command: [ls, /v/ready]
  after-end:
    <<: *base
    depends_on: {setup: {condition: service_completed_successfully}}
    command: [cat, /v/done]
  borrower:
    image: dms.local/base:1
    volumes_from: [after-end]
    command: [cat, /v/done]
  debug:
    <<: *base
    profiles: [debug]
    command: [echo, nobody has asked for it]
  no-entrypoint: {image: "dms.local/judge-order:1", entrypoint: [], command: [echo, its own command]}
  no-entrypoint-alone: {image: "dms.local/judge-order:1", entrypoint: ""}
  no-command: {image: "dms.local/judge-order:1", command: []}
  terminal:
    image: dms.local/base:1
    tty: true
    command: [sh, -c, "test -t 1 && echo a terminal; echo its errors >&2; printf last"]
volumes: {store: }
