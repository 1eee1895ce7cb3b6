# A blog as people write it: nginx in front, an application, PostgreSQL, Redis, a migration that runs first, a worker.
name: blog

services:
  proxy:
    image: nginx:1.27
    ports:
      - "80:80"
      - target: 443
        published: "20443"
        protocol: tcp
      - "20443:443/udp"
    volumes:
      - ./nginx.conf:/etc/nginx/nginx.conf:ro
      - static:/usr/share/nginx/html:ro
    depends_on: [app]
    restart: always

  app: &app
    image: registry.example.com/blog/app:${TAG:-1.0}
    working_dir: /srv
    user: "1000:1000"
    environment: &app_environment
      DATABASE_HOST: db
      REDIS_URL: redis://cache:6379/0
      SECRET_KEY: ${SECRET_KEY:-change-me}
    volumes:
      - static:/srv/static
      - {type: bind, source: ./uploads, target: /srv/uploads, x-dms: {shared: true}}
    depends_on:
      migrate:
        condition: service_completed_successfully
      db:
        condition: service_healthy
    deploy:
      replicas: 2
      resources:
        limits: {cpus: "0.5", memory: 512M}
        reservations: {memory: 256M}
      restart_policy:
        condition: on-failure
        delay: 5s
        max_attempts: 3
        window: 120s
    healthcheck:
      test: ["CMD", "python", "-c", "import urllib.request as u; u.urlopen('http://127.0.0.1:8000/')"]
      interval: 10s
      timeout: 3s
      retries: 3
      start_period: 1m30s

  worker:
    <<: *app
    command: python -m worker --queue "high priority"
    deploy:
      resources:
        limits: {cpus: "1", memory: 1G}
    healthcheck:
      disable: true

  migrate:
    image: registry.example.com/blog/app:${TAG:-1.0}
    command: ["python", "manage.py", "migrate"]
    environment:
      <<: *app_environment
    depends_on:
      db:
        condition: service_healthy
    restart: on-failure:2

  db:
    image: postgres:16
    environment:
      - POSTGRES_DB=blog
      - POSTGRES_PASSWORD=${DB_PASSWORD:-blog}
    volumes:
      - type: volume
        source: rows
        target: /var/lib/postgresql/data
    healthcheck:
      test: ["CMD-SHELL", "pg_isready -U postgres"]
      interval: 5s
    shm_size: 128mb

  cache:
    image: redis:7
    command: redis-server --save ""
    expose: ["6379"]
    ulimits: {nofile: 65536}

volumes:
  static:
    x-dms: {shared: true}
  rows:
    driver: local
