# A site in containers, whose workloads run on this machine's engine. docs/site/server.md is the manual, and .env
# beside this file has the settings.

x-site: &site
  image: ${DMS_IMAGE:-dmsweb}
  # The site connects to the ports and addresses of workloads, and takes the machine's name and addresses for its own.
  network_mode: host
  # It recognises the engine's process, and the processes of its containers. Its own ids are then unique, too.
  pid: host
  env_file: .env
  environment:
    DMS_HOME: ${DMS_HOME:-/var/lib/dmsweb}
    DMS_BIND: ${DMS_BIND:-127.0.0.1}
    DMS_PORT: ${DMS_PORT:-8765}
    DMS_ENGINE_SOCKET: ${DOCKER_SOCKET:-/var/run/docker.sock}
    DATABASE_URL: postgresql://dms@%2Frun%2Fpostgresql/dms
    REDIS_URL: unix:///run/redis/redis.sock
  volumes:
    # The engine mounts folders of the home into workloads, so both must know it by the same path.
    - ${DMS_HOME:-/var/lib/dmsweb}:${DMS_HOME:-/var/lib/dmsweb}
    - ${DOCKER_SOCKET:-/var/run/docker.sock}:/var/run/docker.sock
    # The site measures the engine's disk, and what each workload uses.
    - ${DOCKER_ROOT:-/var/lib/docker}:${DOCKER_ROOT:-/var/lib/docker}:ro
    - /sys/fs/cgroup:/sys/fs/cgroup:ro
    - postgres-socket:/run/postgresql
    - redis-socket:/run/redis
  # It reads the files of workloads through /proc. The engine's socket gives more power than these do.
  cap_add: [SYS_PTRACE]
  security_opt: ["apparmor=unconfined", "label=disable"]
  logging: &logging
    driver: json-file
    options: {max-size: 16m, max-file: "2"}

x-running: &running
  <<: *site
  restart: unless-stopped
  stop_grace_period: 15s
  depends_on:
    migrate: {condition: service_completed_successfully}
    postgres: {condition: service_healthy}
    redis: {condition: service_healthy}

services:
  # Every `up` runs this first. It creates the site, or brings its tables to the image's release.
  migrate:
    <<: *site
    build:
      context: ..
      args:
        BASE: ${BASE_IMAGE:-python:3.15-slim-bookworm}
        LIBP2P: ${DMS_P2P:-off}
    command: python manage.py migrate --noinput
    depends_on:
      postgres: {condition: service_healthy}
      redis: {condition: service_healthy}

  web:
    <<: *running
    # An access log would contain login links. With httptools, uvicorn drops the body of a request that offers HTTP/2.
    command:
      - sh
      - -c
      - >-
        tls=$$(python -c 'import dmsweb.env; print(dmsweb.env.is_tls_self_signed() or "")') || exit;
        exec uvicorn dmsweb.asgi:application --host "$$DMS_BIND" --port "$$DMS_PORT"
        --http h11 --no-access-log --no-server-header --timeout-keep-alive 60 --timeout-graceful-shutdown 3
        --forwarded-allow-ips "$${DMS_PUBLIC_URL:+$${DMS_TRUSTED_PROXIES:-127.0.0.1,::1}}"
        $${tls:+--ssl-keyfile "$$DMS_HOME/tls/key.pem" --ssl-certfile "$$DMS_HOME/tls/certificate.pem"}
    healthcheck:
      test: >-
        tls=$$(python -c 'import dmsweb.env; print(dmsweb.env.is_tls_self_signed() or "")');
        curl --fail --silent --show-error --insecure --noproxy '*' --header 'Host: localhost'
        "http$${tls:+s}://$$DMS_BIND:$$DMS_PORT/readyz"
      interval: 10s
      start_period: 60s

  worker:
    <<: *running
    # All workers have the machine's host name, so the process id tells them apart.
    command:
      - sh
      - -c
      - >-
        echo $$$$ > /dev/shm/pid &&
        exec celery -A dmsweb worker --hostname worker$$$$@%h --without-gossip --without-mingle
    healthcheck:
      # With the broker in place of the application, the check does not load Django.
      test: >-
        celery --broker redis+socket:///run/redis/redis.sock
        inspect ping --timeout 10 --destination worker$$(cat /dev/shm/pid)@$$(hostname)
      interval: 30s
      start_period: 60s

  beat:
    <<: *running
    command: celery -A dmsweb beat
    healthcheck:
      # A beat that works renews its lease.
      test: [CMD, python, -c, "import os, redis; assert redis.from_url(os.environ['REDIS_URL']).exists('dms:beat')"]
      interval: 30s
      start_period: 60s

  # PostgreSQL and Redis have no network. Only the containers above have their sockets.
  postgres:
    image: ${POSTGRES_IMAGE:-postgres:15-bookworm}
    # Each thread of a worker or a web process has a connection.
    command: postgres -c max_connections=400
    network_mode: none
    environment:
      POSTGRES_USER: dms
      POSTGRES_INITDB_ARGS: --encoding=UTF8 --auth-local=trust --auth-host=scram-sha-256
      # The image demands a password, and the socket needs none. This one is random, and nobody learns it.
      POSTGRES_PASSWORD_FILE: /proc/sys/kernel/random/uuid
    volumes:
      - postgres:/var/lib/postgresql/data
      - postgres-socket:/var/run/postgresql
    shm_size: 256m
    healthcheck:
      # While the image creates the database, a temporary server answers on the socket, but not on the loopback.
      test: pg_isready --quiet --host 127.0.0.1 --username dms
      interval: 5s
      start_period: 60s
    restart: unless-stopped
    logging: *logging

  redis:
    image: ${REDIS_IMAGE:-redis:7.2-bookworm}
    # It stores nothing, because the database has all data.
    command: >-
      redis-server --port 0 --unixsocket /data/redis.sock --unixsocketperm 700 --save "" --appendonly no
      --maxmemory 256mb --maxmemory-policy volatile-lru
    network_mode: none
    volumes:
      - redis-socket:/data
    healthcheck:
      test: redis-cli -s /data/redis.sock ping | grep -q PONG
      interval: 5s
      start_period: 30s
    restart: unless-stopped
    logging: *logging

volumes:
  postgres:
  postgres-socket:
  redis-socket:
