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
  chat:
    type: service
    executor: docker
    failure_recovery: one_for_one
    depends_on: [ollama]
    resources: {cpu: {cores: 0.5}, ram: {size: 2}, disk: {size: 5}}
    execution:
      type: docker
      image: {{ page }}
      # The site's login protects it.
      environment: ["OLLAMA_BASE_URL=http://ollama:11434", WEBUI_AUTH=False]
      expose: [8080]
    volume:
      - {type: local, src: chat, mount_destination: /app/backend/data}
    backup: {pause: true}
nodes:
  here:
    allocations: [ollama, chat]
    peer: {{ node }}
metadata:
  name: {{ name }}
