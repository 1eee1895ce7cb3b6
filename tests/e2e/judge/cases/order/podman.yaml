# Podman has no `links`.
services:
  linked:
    links: !reset []
    depends_on: [cluster]
