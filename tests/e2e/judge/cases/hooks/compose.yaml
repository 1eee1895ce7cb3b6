# The hooks print nothing, because only here their output is part of the service's log.
services:
  peer:
    image: dms.local/base:1
    init: true
    command: [sh, -c, "echo hello > /tmp/index.html; httpd -p 8000 -h /tmp; echo end; sleep 900"]
    networks: [back]
    healthcheck: {test: [CMD, wget, -qO-, "http://127.0.0.1:8000/"], interval: 1s}
  app:
    image: dms.local/base:1
    init: true
    user: "1000"
    working_dir: /tmp
    entrypoint: [sh, -c]
    networks: [default, back]
    cap_drop: [ALL]
    tmpfs: [/memory]
    environment: {A: service, B: service}
    volumes: ["store:/v", "./prepare.sh:/prepare.sh:ro"]
    depends_on: {peer: {condition: service_healthy}}
    command: ["cat /v/before; echo end; sleep 900"]
    pre_start:
      - command: sh /prepare.sh
        environment: {B: hook}
      - command: [sh, -c, "echo second $$(id -u) $$(pwd) >> /v/before"]
        image: dms.local/base:1
        user: "1000"
        working_dir: /v
    post_start:
      - command: [sh, -c, "sleep 1; echo $$(id -u) $$(pwd) $$A $$B > /v/after"]
      - command: [sh, -c, "echo $$(id -u) $$(pwd) $$A $$B > /tmp/second"]
        user: root
        working_dir: /v
        environment: [B=hook]
      - command: [sh, -c, "cat /tmp/second >> /v/after"]
    pre_stop:
      - command: ["true"]
  later:
    image: dms.local/base:1
    volumes: ["store:/v"]
    depends_on: [app]
    command: [cat, /v/after]
volumes: {store: }
networks: {back: {internal: true}}
