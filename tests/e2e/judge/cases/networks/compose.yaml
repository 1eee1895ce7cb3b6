# A name that the project does not resolve goes to the name server 127.0.0.1, so no question leaves the container.
x-base: &base
  image: dms.local/base:1
  init: true
  dns: [127.0.0.1]
  dns_opt: ["timeout:1", "attempts:1"]
x-server: &server
  <<: *base
  entrypoint: [sh, -c, 'echo "$$0" > /tmp/index.html; httpd -p 8000 -h /tmp; echo end; exec sleep 900']
  healthcheck: {test: [CMD, wget, -qO-, "http://127.0.0.1:8000/"], interval: 1s}
x-client: &client
  <<: *base
  entrypoint:
    - sh
    - -c
    - |
      for name in "$$@"; do echo "$$name: $$(timeout 5 wget -qO- "http://$$name:8000/" 2>/dev/null)"; done
      grep -c eth /proc/net/dev
      awk '$$2 == "00000000" { print "a way out" }' /proc/net/route
      echo end; exec sleep 900
    - sh
  depends_on: {web: {condition: service_healthy}, db: {condition: service_healthy}}

services:
  web:
    <<: *server
    command: [web]
    networks:
      default: {aliases: [shop]}
      back: {aliases: [office]}
  db:
    <<: *server
    command: [db]
    ports: ["127.0.0.1::8000"]
    networks:
      back: {ipv4_address: 10.213.250.2, aliases: [rows]}
  visitor:
    <<: *client
    command: [web, shop, office, db]
  clerk:
    <<: *client
    command: [web, shop, office, rows, 10.213.250.2, store]
    links: ["db:store"]
    networks: [back]
  both:
    <<: *client
    command: [shop, office, store]
    links: ["db:store"]
    networks: [side, back]
  loner:
    <<: *client
    command: [web]
    network_mode: bridge

networks:
  side:
  back:
    internal: true
    ipam: {config: [{subnet: 10.213.250.0/24, ip_range: 10.213.250.128/25}]}
