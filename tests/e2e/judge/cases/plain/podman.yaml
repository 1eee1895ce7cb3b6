# Podman has no `links`.
services:
  web:
    networks: {default: {aliases: [linked]}}
  my_client:
    links: !reset []
