"""Command lines as Docker's and Compose's introductions have them, with `dms` in place of `docker`.

Each does the same, or names the command that does. Only images, public ports and ids differ from those pages.
"""

from __future__ import annotations

import io
import json
import os
import re
import shlex
import uuid
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import docker
import httpx
import pytest

from tests.e2e.working import IMAGE, reached
from tests.support.pseudo import Pseudo
from tests.support.require import ROOT, require
from tests.support.services import free_port, wait_for
from tests.support.site import Site

# No registry is asked, so small images with these commands stand in for those of the pages.
STAND_INS = {
    "hello-world": "echo Hello from Docker!",
    "welcome-to-docker": "echo listening; echo welcome > /tmp/index.html; exec httpd -f -p 80 -h /tmp",
}
COMPOSE = f"""
x-small: &small {{image: "{IMAGE}", init: true, cpus: 0.2, mem_limit: 32m}}
services:
  web:
    <<: *small
    environment: {{REDIS_HOST: redis}}
    command: [sh, -c, "echo serving; exec sleep 1000"]
  redis:
    <<: *small
    command: [sh, -c, "echo ready; exec sleep 1000"]
    volumes: ["data:/data"]
volumes: {{data: }}
"""
ELSEWHERE = {
    "docker build -t getting-started .": "compose up -d",
    "docker tag getting-started YOUR-USER-NAME/getting-started": "registry login",
    "docker push YOUR-USER-NAME/getting-started": "registry login",
    "docker login -u YOUR-USER-NAME": "registry login",
    "docker search docker/welcome-to-docker": "images",
    "docker volume create todo-db": "run -v NAME:/data",
    "docker run -dp 127.0.0.1:3000:3000 --mount type=volume,src=todo-db,target=/etc/todos app": "run -v NAME:",
    "docker network create todo-app": "compose up -d",
    "docker run -it --network todo-app nicolaka/netshoot": "compose up -d",
    "docker compose watch": "compose up -d",
    "docker compose up --watch": "compose up -d",
    "docker compose config": "validate",
}


@dataclass
class Shell:
    """Types the lines. `instead` has the words that differ here."""

    site: Site
    instead: dict[str, str]

    def words(self, line: str) -> list[str]:
        program, *words = shlex.split(line)
        assert program == "docker"
        return [self.instead.get(word, word) for word in words]

    def __call__(self, line: str, code: int = 0) -> str:
        done = self.site.cli(*self.words(line), check=False)
        assert done.returncode == code, (line, done.stdout, done.stderr)
        return done.stderr if code else done.stdout

    def in_terminal(self, line: str) -> closing[Pseudo]:
        environment = {
            **os.environ,
            **self.site.environment,
            "DMS_HOME": str(self.site.home),
            "TERM": "xterm",
        }
        return closing(Pseudo([str(ROOT / "dms"), *self.words(line)], environment, rows=31, columns=97))


@pytest.fixture(scope="module")
def typed(site: Site) -> Iterator[Shell]:
    require("docker")
    site.cli("run", "--rm", IMAGE, "true")  # the site builds this image at its first use
    names = {name: f"dms.local/{name}:{uuid.uuid4().hex[:8]}" for name in STAND_INS}
    with closing(docker.from_env()) as engine:
        for name, tag in names.items():
            text = f"FROM {IMAGE}\nCMD {json.dumps(['sh', '-c', STAND_INS[name]])}\n"
            engine.images.build(fileobj=io.BytesIO(text.encode()), tag=tag, rm=True)
        yield Shell(site, names | {"ubuntu": IMAGE, "/bin/bash": "/bin/sh"})
        for tag in names.values():
            engine.images.remove(tag, force=True)


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (made := tmp_path / "composetest").mkdir()
    monkeypatch.chdir(made)
    return made


@pytest.mark.parametrize("line", ELSEWHERE)
def test_a_line_that_cannot_work_names_the_command_that_does(typed: Shell, line: str) -> None:
    assert f"./dms {ELSEWHERE[line]}" in typed(line, code=2)


def test_the_first_lines_run_a_container_to_its_end(typed: Shell) -> None:
    assert re.fullmatch(r"dms \S+\nmachine .*\n", typed("docker version"))
    assert "--cpus" in typed("docker help run")
    assert typed("docker run hello-world") == "Hello from Docker!\n"
    assert "hello-world" not in typed("docker ps")
    assert re.search(r"hello-world.* Finished +admin ", typed("docker ps -a"))
    assert typed("docker images") == typed("docker image ls")
    key = typed("docker run -d --cpus 0.5 -m 64m -w /tmp ubuntu sh -c 'test $PWD = /tmp && exit 7'").strip()
    assert typed(f"docker wait {key}") == "7\n"
    assert typed(f"docker rm {' '.join(typed('docker ps -aq').split())}").count("is deleted") == 2


def test_a_server_is_started_looked_at_and_removed(typed: Shell) -> None:
    port = free_port()
    key = typed(f"docker run -d -p 127.0.0.1:{port}:80 --name welcome welcome-to-docker").strip()
    reached(typed.site, key, "Running")
    assert re.search(rf"welcome +Running +admin +\S+ +{port}->80", typed("docker ps"))
    assert "welcome" in typed("docker container ls")
    wait_for(lambda: typed("docker logs welcome") == "listening\n", what="the log")
    assert typed("docker exec welcome ls -1 /tmp") == "index.html\n"
    assert httpx.get(f"http://127.0.0.1:{port}/", trust_env=False, timeout=60).text == "welcome\n"
    assert [one["id"] for one in json.loads(typed("docker inspect welcome"))] == [key]
    with typed.in_terminal("docker exec -it welcome sh") as shell:
        shell.type("exit 4\n")
        assert shell.ended() == 4
    assert "./dms rm -f welcome" in typed("docker rm welcome", code=1)
    assert typed(f"docker stop {key[:12]}") == "welcome is stopping\n"
    assert typed("docker logs -f welcome") == "listening\n"
    assert typed("docker rm -f welcome").startswith(f"welcome ({key[:8]}) is deleted")


def test_run_with_a_terminal_gives_a_shell_and_its_exit_code(typed: Shell) -> None:
    with typed.in_terminal("docker run -i -t ubuntu /bin/bash") as shell:
        shell.until("# ")
        shell.type("stty size; echo pid $$ rea''dy\n")
        assert "31 97" in shell.until("ready")
        assert shell.raw()
        shell.type("exit 5\n")
        assert shell.ended() == 5
    with typed.in_terminal("docker run -it --rm ubuntu echo at once") as short:
        short.until("at once")
        assert short.ended() == 0


def test_the_lines_of_compose_bring_a_project_up_and_down(typed: Shell, folder: Path) -> None:
    (folder / "compose.yaml").write_text(COMPOSE)
    assert typed("docker compose up -d").startswith("composetest  Running")
    assert re.findall(r"^(\w+) +1 +Running", typed("docker compose ps"), re.MULTILINE) == ["redis", "web"]
    assert sorted(typed("docker compose logs").splitlines()) == ["redis | ready", "web   | serving"]
    assert "REDIS_HOST=redis" in typed("docker compose exec web env")
    assert typed("docker compose run --rm web sh -c 'echo $REDIS_HOST'") == "redis\n"
    assert "data" in typed("docker volume ls")
    with typed.in_terminal("docker compose up") as following:
        following.until("serving")
        following.type("\x03")
        following.until("composetest is stopped")
        assert following.ended() == 0
    assert "2 ended" in typed("docker compose ps")
    assert re.search("composetest +Stopped", typed("docker compose ls"))
    assert "composetest_data" in typed("docker compose down --volumes")
    assert "composetest" not in typed("docker volume ls")
