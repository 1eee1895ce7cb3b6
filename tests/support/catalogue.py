"""A small catalogue of compose files, laid out as that of Coolify."""

from collections.abc import Mapping
from pathlib import Path

from tests.support.git_server import run_git

NOTES_FILE = "templates/compose/notes.yaml"
# Its page shows a greeting and its address. It is healthy while its password is the one in its volume.
NOTES = """\
# documentation: javascript:alert(1)
# slogan: Keeps <b>notes</b>.
# category: Writing
# tags: diary, text
# logo: svgs/notes.svg
# port: 8000

services:
  web:
    image: dms.local/base:1
    init: true
    command: /start $SERVICE_PASSWORD_ADMIN
    environment:
      - SERVICE_URL_WEB
      - GREETING=${GREETING:-hello}
      - EDITION=${EDITION:-first}
    volumes:
      - data:/data
      - type: bind
        source: ./start
        target: /start
        content: |
          #!/bin/sh
          [ -e /data/password ] || echo "$1" > /data/password
          mkdir -p /data/pages
          echo "<link rel=icon href=data:,>$GREETING, $EDITION at $SERVICE_URL_WEB" > /data/pages/index.html
          exec httpd -f -p 8000 -h /data/pages
    healthcheck:
      test: [CMD, grep, -qx, $SERVICE_PASSWORD_ADMIN, /data/password]
      interval: 1s
"""
LOGO = """<svg xmlns="http://www.w3.org/2000/svg" width="8" height="8"><circle cx="4" cy="4" r="4"/>
<script>console.error("the logo ran")</script></svg>"""
FILES = {
    NOTES_FILE: NOTES,
    "public/svgs/notes.svg": LOGO,
    "templates/compose/minio.yml": "# logo: ../../../etc/a.svg\nservices:\n  a: {image: a, privileged: true}\n",
    "templates/compose/greedy.yaml": "services:\n  a: {image: a, environment: ['A=${secret:MINE}']}\n",
    "templates/compose/old.yaml": "# ignore: true\nservices:\n  a: {image: a}\n",
    "docker-compose.yml": "services:\n  a: {image: a}\n",
}


def commit(folder: Path, files: Mapping[str, str]) -> None:
    """Commit files to a repository, which may be new."""
    for path, text in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)
    run_git(folder, "init", "-q", "-b", "main")
    run_git(folder, "add", ".")
    run_git(folder, "commit", "-qm", "Change the templates")
