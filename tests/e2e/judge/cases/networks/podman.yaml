# Podman has no `links`.
services:
  db:
    networks: {back: {aliases: [store]}}
  clerk:
    links: !reset []
  both:
    links: !reset []
