# A node with Podman declines a folder inside one that a service writes.
services:
  reader:
    volumes: !override ["./notes/:/notes:ro", "./notes:/drafts:ro", "./media:/media:ro"]
  # Podman mounts a /var/tmp into a read-only container, and cannot make that folder in a read-only /var.
  hidden:
    read_only: false
  # With Compose, Podman ignores `nocopy` and the owner of a config. A node keeps to both, on Podman too.
  nocopy:
    profiles: [docker]
  rights:
    configs: !override
      - text
      - {source: text, target: /etc/own/text, mode: 0440}
      - {source: text, target: /decimal, mode: 256}
