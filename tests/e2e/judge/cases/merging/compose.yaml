# Services that are called like members, under a second document and an override file, with `extends` and `include`.
include: [part/compose.yaml]
services:
  test:
    image: dms.local/base:1
    command: [sh, -c, 'echo "$$KEPT $$CHANGED $$PROJECT"; touch /data/x && ls /data']
    environment: {KEPT: first, CHANGED: first, PROJECT: "${COMPOSE_PROJECT_NAME}"}
    volumes: ["data:/data"]
    labels: {gone: soon, stays: here}
  dns:
    extends: {file: common/base.yaml, service: base}
    dns_search: one.test
    user: !reset null
  child:
    extends: included
    environment: [WHO=child]
  unused:
    image: dms.local/base:1
    profiles: [other]
volumes: {data: }
---
services:
  test:
    labels: {gone: !reset null}
  dns:
    ulimits: {nofile: 700}
