version: "V1"
allocations:
  ollama:
    type: service
    executor: docker
    failure_recovery: one_for_one
    resources:
      cpu: {cores: {{ cores }}}
      ram: {size: {{ ram }}}
      disk: {size: {{ disk }}}
      gpus: {{ gpus }}
    execution:
      type: docker
      image: {{ image }}
    volume:
      - {type: local, src: ollama, mount_destination: /root/.ollama}
    healthcheck: {type: http, endpoint: /api/version, port: 11434, timeout: 30s, start_period: 5m}
  chat:
    type: service
    executor: docker
    failure_recovery: one_for_one
    depends_on: [ollama]
    # Its start takes about a minute of one core.
    resources: {cpu: {cores: 1}, ram: {size: 2}, disk: {size: 5}}
    execution:
      type: docker
      image: {{ page }}
      environment:
        - OLLAMA_BASE_URL=http://ollama:11434
        # The site's login protects it.
        - WEBUI_AUTH=False
        # With a new key at each start, open tabs would lose their session.
        - WEBUI_SECRET_KEY_FILE=/app/backend/data/.webui_secret_key
        # Otherwise the page offers its tools to each model, and Ollama refuses every chat with one that has none.
        - DEFAULT_MODEL_PARAMS={"function_calling":"legacy"}
      expose: [8080]
    volume:
      - {type: local, src: chat, mount_destination: /app/backend/data}
    healthcheck: {type: http, endpoint: /health, port: 8080, timeout: 30s, start_period: 10m}
    backup: {pause: true}
nodes:
  here:
    allocations: [ollama, chat]
    peer: {{ node }}
metadata:
  name: {{ name }}
