# Training on GPUs: a queue, a store, two workers with a GPU each, a dashboard that extends a common service.
name: training

services:
  common:
    image: registry.example.com/train:2
    environment:
      STORE: http://object_store:9000
      QUEUE: amqp://queue:5672
    volumes:
      - models:/models
    profiles: [never]

  trainer:
    extends: common
    command: ["python", "train.py", "--epochs", "10"]
    deploy:
      replicas: 2
      resources:
        limits:
          cpus: "4"
          memory: 16G
        reservations:
          devices:
            - driver: nvidia
              count: 1
              capabilities: [gpu]
    depends_on: [queue, object_store]
    restart: unless-stopped
    cap_add: [SYS_PTRACE]

  dashboard:
    extends:
      service: common
    command: ["python", "dashboard.py"]
    ports:
      - "127.0.0.1:28080-28081:8080-8081"
    hostname: dash

  database:
    image: postgres:16
    environment: {POSTGRES_PASSWORD: train}
    volumes: ["rows:/var/lib/postgresql/data"]
    mem_limit: 1g
    cpus: 1

  queue:
    image: rabbitmq:3
    ports: ["25672:5672", "20514:514/udp"]
    healthcheck:
      test: ["CMD", "rabbitmq-diagnostics", "-q", "ping"]
      interval: 30s
      timeout: 30s
      retries: 3

  cache:
    image: redis:7

  object_store:
    image: pgsty/silo:RELEASE.2026-09-03T13-18-01Z
    command: server /data
    volumes: ["objects:/data"]

volumes:
  models: {x-dms: {shared: true}}
  rows:
  objects:
