"""Command lines of Docker's and Compose's getting-started pages, with `dms` in place of `docker`.

Each does the same, or names the command that does. Only images, public ports, ids and the plural `volumes` differ from
those pages, which are "What is Docker?", "Docker concepts", the workshop and Compose's quickstart in the repository
docker/docs. A line that they do not have ends with `# more`.
"""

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

from tests.support.live.operations import IMAGE, wait_for_status
from tests.support.pseudo_terminal import TerminalProcess
from tests.support.require import ROOT, require
from tests.support.rotation import rotate
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site

# No registry is asked, so small images with these commands stand in for those of the pages.
SERVER = (
    "trap exit TERM; echo listening; echo welcome > /tmp/index.html; httpd -p {} -h /tmp; sleep 1000 & wait"
)
STAND_INS = {
    "docker/welcome-to-docker": SERVER.format(80),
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
    "docker build --platform linux/amd64 -t YOUR-USER-NAME/getting-started .": "compose up -d",
    "docker tag getting-started YOUR-USER-NAME/getting-started": "secrets registry login",
    "docker push YOUR-USER-NAME/getting-started": "secrets registry login",
    "docker login -u YOUR-USER-NAME  # more": "secrets registry login",
    "docker search docker/welcome-to-docker": "machines image list",
    "docker image history docker/welcome-to-docker": "machines image list",
    "docker run -dp 127.0.0.1:3000:3000 --mount type=volume,src=todo-db,target=/etc/todos getting-started": "run -v",
    'docker run -it --mount type=bind,src="$(pwd)",target=/src ubuntu bash': "run --upload DIR",
    "docker run -P nginx": "run -p 80",
    "docker network create todo-app": "compose up -d",
    "docker network ls": "compose up -d",
    "docker run -it --network todo-app nicolaka/netshoot": "compose up -d",
    "docker run -d -e POSTGRES_PASSWORD=secret -p 5434:5432 --network mynetwork postgres": "compose up -d",
    "docker compose watch  # more": "compose up -d",
    "docker compose up --watch": "compose up -d",
}


@dataclass
class Shell:
    """Types the lines. `instead` has the words that differ here."""

    site: Site
    instead: dict[str, str]

    def words(self, line: str) -> list[str]:
        program, *words = shlex.split(line, comments=True)
        assert program == "docker"
        return [self.instead.get(word, word) for word in words]

    def __call__(self, line: str, code: int = 0) -> str:
        done = self.site.cli(*self.words(line), check=False)
        assert done.returncode == code, (line, done.stdout, done.stderr)
        return done.stderr if code else done.stdout

    def in_terminal(self, line: str) -> closing[TerminalProcess]:
        environment = {
            **os.environ,
            **self.site.environment,
            "DMS_HOME": str(self.site.home),
            "TERM": "xterm",
        }
        return closing(
            TerminalProcess([str(ROOT / "dms"), *self.words(line)], environment, rows=31, columns=97)
        )


@pytest.fixture(scope="module")
def typed(site: Site) -> Iterator[Shell]:
    require("docker")
    site.cli("run", "--rm", IMAGE, "true")  # the site builds this image at its first use
    names = {name: f"dms.local/{Path(name).name}:{uuid.uuid4().hex[:8]}" for name in STAND_INS}
    with closing(docker.from_env()) as engine:
        for name, tag in names.items():
            text = f"FROM {IMAGE}\nCMD {json.dumps(['sh', '-c', STAND_INS[name]])}\n"
            engine.images.build(fileobj=io.BytesIO(text.encode()), tag=tag, rm=True)
        yield Shell(site, names | {"ubuntu": IMAGE, "alpine": IMAGE, "/bin/bash": "/bin/sh"})
        for tag in names.values():
            engine.images.remove(tag, force=True)


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (made := tmp_path / "composetest").mkdir()
    monkeypatch.chdir(made)
    return made


@pytest.mark.parametrize("line", rotate(list(ELSEWHERE), 3, others=pytest.mark.soak))
def test_unsupported_docker_command_names_the_dms_equivalent(typed: Shell, line: str) -> None:
    assert f"./dms {ELSEWHERE[line]}" in typed(line, code=2)


def test_server_is_started_inspected_and_removed(typed: Shell) -> None:
    port = find_free_port()
    key = typed(
        f"docker run -d -p 127.0.0.1:{port}:80 --name welcome docker/welcome-to-docker  # more"
    ).strip()
    wait_for_status(typed.site, key, "Running")
    assert re.search(rf"welcome +Running +admin +\S+ +{port}->80", typed("docker ps"))
    assert "welcome" in typed("docker container ls  # more")
    wait_for(lambda: typed("docker logs welcome") == "listening\n", what="the log")
    assert typed("docker exec welcome ls -1 /tmp  # more") == "index.html\n"
    assert httpx.get(f"http://127.0.0.1:{port}/", trust_env=False, timeout=60).text == "welcome\n"
    assert [one["id"] for one in json.loads(typed("docker inspect welcome  # more"))] == [key]
    with typed.in_terminal("docker exec -it welcome sh  # more") as shell:
        shell.type("exit 4\n")
        assert shell.ended() == 4
    assert "./dms delete --stop welcome" in typed("docker rm welcome", code=1)
    # The commands after a stop wait until it is done.
    assert typed(f"docker stop {key[:12]}") == "welcome is stopping\n"
    assert "starting" in typed(f"docker start {key}  # more")
    wait_for_status(typed.site, key, "Running")
    typed(f"docker stop {key}")
    assert typed("docker rm welcome").startswith(f"welcome ({key[:8]}) is deleted")


def test_run_with_a_terminal_gives_a_shell_and_its_exit_code(typed: Shell) -> None:
    with typed.in_terminal("docker run -i -t ubuntu /bin/bash") as shell:
        shell.until("# ")
        shell.type("stty size; echo pid $$ rea''dy\n")
        assert "31 97" in shell.until("ready")
        assert shell.raw()
        shell.type("exit 5\n")
        assert shell.ended() == 5
    with typed.in_terminal("docker run -it --rm ubuntu echo at once  # more") as short:
        short.until("at once")
        assert short.ended() == 0


def test_compose_commands_bring_a_project_up_and_down(typed: Shell, folder: Path) -> None:
    (folder / "compose.yaml").write_text(COMPOSE)
    assert typed("docker compose up -d").startswith("composetest  Running")
    listed = typed("docker compose ps  # more")
    assert re.findall(r"^(\w+) +1 +Running", listed, re.MULTILINE) == ["redis", "web"]
    assert "REDIS_HOST=redis" in typed("docker compose exec web env")
    assert sorted(typed("docker compose logs  # more").splitlines()) == ["redis | ready", "web   | serving"]
    assert "composetest_data" in typed("docker compose down --volumes")
    assert "composetest" not in typed("docker volumes ls  # more")
