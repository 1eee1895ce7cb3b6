# A server, a client that finds it by three names, and a job that ends.
x-service: &service {image: "dms.local/base:1", init: true}
services:
  web:
    <<: *service
    hostname: front
    command: [sh, -c, "echo page > /tmp/index.html; httpd -p 8000 -h /tmp; hostname; echo end; sleep 900"]
    ports: ["127.0.0.1::8000"]
    healthcheck: {test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8000"], interval: 1s}
    cpus: 0.2
    mem_limit: 64m
  my_client:
    <<: *service
    links: ["web:linked"]
    depends_on: {web: {condition: service_healthy}}
    command: [sh, -c, "for name in web front linked; do wget -q -O - http://$$name:8000; done; echo end; sleep 900"]
  job:
    <<: *service
    environment: {WORD: two words, EMPTY: ""}
    command: sh -c 'echo "$$WORD" "[$${EMPTY-unset}]"'
