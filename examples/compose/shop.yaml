# A shop: web server, database, cache and worker, with health checks, anchors and a profile.
#
#     ./dms deployments translate examples/compose/shop.yaml -o out.yaml && ./dms deploy -f out.yaml --wait
#
# The image is built on the spot from what the machine has, so that it can be deployed without a registry: small
# stand-ins listen where the real programs would.
name: shop

x-base: &base
  image: ${IMAGE:-dms.local/base:1}
  restart: unless-stopped
  deploy: &small
    resources:
      limits:
        cpus: "0.05"
        memory: 64M

x-environment: &environment
  DATABASE_URL: tcp://database:5432/shop
  CACHE_HOST: cache

services:
  web:
    <<: *base
    command: ["sh", "-c", "mkdir -p /tmp/www && echo \"$${GREETING} from $$CACHE_HOST\" > /tmp/www/index.html && exec httpd -f -p 8080 -h /tmp/www"]
    environment:
      <<: *environment
      GREETING: ${GREETING:-hello}
    ports:
      - "8080"
    depends_on:
      database:
        condition: service_healthy
      cache:
        condition: service_started
      migrate:
        condition: service_completed_successfully
    healthcheck:
      test: ["CMD-SHELL", "timeout 5 wget -q -O /dev/null http://127.0.0.1:8080/"]
      interval: 5s
      timeout: 6s
      retries: 5
      start_period: 10s
    container_name: shop_web_1

  migrate:
    <<: *base
    restart: "no"
    command: ["sh", "-c", "timeout 5 wget -q -O - http://database:5432/ && echo migrated"]
    depends_on:
      database:
        condition: service_healthy

  database:
    <<: *base
    command: sh -c 'mkdir -p /data/www && echo rows > /data/www/index.html && exec httpd -f -p 5432 -h /data/www'
    environment: {DATABASE_NAME: shop}
    volumes:
      - rows:/data
    healthcheck:
      test: timeout 5 wget -q -O /dev/null http://127.0.0.1:5432/
      interval: 5s
      retries: 5
    stop_grace_period: 30s

  cache:
    <<: *base
    command: ["httpd", "-f", "-p", "6379", "-h", "/etc"]
    tmpfs: /tmp/cache

  worker:
    <<: *base
    restart: on-failure:3
    command:
      - sh
      - -c
      - while true; do timeout 5 wget -q -O - http://database:5432/ && echo worked; sleep 5; done
    environment:
      <<: *environment
    depends_on: [database, cache]

  debug:
    <<: *base
    command: ["sleep", "1000"]
    profiles: [debug]

volumes:
  rows:
