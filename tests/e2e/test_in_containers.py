"""deploy/compose.yaml under Compose, with the image of the Dockerfile. Its workloads run on the machine's engine."""

import json
import os
import re
import secrets
import subprocess
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import docker
import httpx
import pytest
from docker.models.containers import Container

from tests.support import site_images
from tests.support.plain_django_site import PASSWORD
from tests.support.require import ROOT, require
from tests.support.services import find_free_port, wait_for
from tests.support.wheel import parse_pip_list, read_locked_versions
from workers.docker.causes import find_engine_start_time

pytestmark = pytest.mark.timeout(1800)

START_S = 300
ENGINE = "unix:///var/run/docker.sock"
SERVICES = {"web", "worker", "beat", "postgres", "redis"}
RESOURCES = {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}


@dataclass
class Stack:
    """A project of the compose file, with a home and a port of its own."""

    engine: docker.DockerClient
    folder: Path
    variables: dict[str, str]

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.variables['DMS_PORT']}"

    def compose(self, *arguments: str, stdin: str = "", fails: bool = False) -> str:
        """Run Compose and return its output; with `fails`, expect a failure and add its error output."""
        files = ["-f", str(ROOT / "deploy" / "compose.yaml"), "-f", str(self.folder / "override.yaml")]
        kept = {name: value for name, value in os.environ.items() if not name.startswith("DMS_")}
        command = [require("compose"), *files, *arguments]
        done = subprocess.run(
            command, env=kept | self.variables, input=stdin, capture_output=True, text=True, timeout=START_S
        )
        assert bool(done.returncode) == fails, f"{arguments}\n{done.stdout[-2000:]}\n{done.stderr[-3000:]}"
        return done.stdout + done.stderr * fails

    def web(self, *command: str, **options: Any) -> str:
        return self.compose("exec", "-T", "web", *command, **options)

    def dms(self, *arguments: str, **options: Any) -> str:
        return self.web("dms", *arguments, **options)

    def containers(self, service: str = "") -> list[Container]:
        """Return the running containers of a service, or of all."""
        labels = [f"com.docker.compose.project={self.variables['COMPOSE_PROJECT_NAME']}"]
        labels += [f"com.docker.compose.service={service}"] if service else []
        return self.engine.containers.list(filters={"label": labels}, ignore_removed=True)

    def workloads(self) -> list[Container]:
        """Return the running containers that have a volume of the home."""
        volumes = str(self.folder / "home" / "work")
        return [
            one
            for one in self.engine.containers.list(ignore_removed=True)
            if any(mount["Source"].startswith(volumes) for mount in one.attrs["Mounts"])
        ]

    def up(self, *options: str) -> None:
        """Start the project, and wait until the health check of each service passes."""
        self.compose("up", "--detach", *options)

        def healthy() -> bool:
            found = self.containers()
            names = {one.labels["com.docker.compose.service"] for one in found}
            return names == SERVICES and all(one.health == "healthy" for one in found)

        wait_for(healthy, timeout_s=START_S, what="healthy services", every_s=1)

    def deploy(self, name: str, script: str, source: str, *, kind: str = "service", **options: Any) -> str:
        """Run a shell script as nobody, with `source` mounted at /data."""
        allocation = {
            "type": kind,
            "executor": "docker",
            "resources": RESOURCES,
            "execution": {
                "type": "docker",
                "image": "dms.local/base:1",
                "user": "65534",
                "cmd": ["sh", "-c", script],
            },
            "volume": [{"type": "local", "src": source, "mount_destination": "/data"}],
        }
        ensemble = {
            "version": "V1",
            "allocations": {name: allocation},
            "nodes": {"one": {"allocations": [name]}},
        }
        return self.dms("deploy", "-f", "-", "--name", name, "--wait", stdin=json.dumps(ensemble), **options)


@pytest.fixture(scope="module")
def stack(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    """The onboarded site. Its worker also sees the machine's folder `media`."""
    require("compose")
    images = site_images.build()
    folder = tmp_path_factory.mktemp("containers")
    (folder / "media").mkdir()
    # The worker drives the machine's own engine, into whose namespace a test loads no rules.
    worker = {"volumes": [f"{folder}/media:{folder}/media"], "environment": {"DMS_FIREWALL": "off"}}
    override = {"services": {name: {"healthcheck": {"interval": "10s"}} for name in SERVICES}}
    override["services"]["worker"] |= worker
    (folder / "override.yaml").write_text(json.dumps(override))
    with closing(docker.from_env(timeout=60)) as engine:
        own = {
            "COMPOSE_PROJECT_NAME": f"dms-test-{secrets.token_hex(4)}",
            "DMS_HOME": str(folder / "home"),
            "DMS_PORT": str(find_free_port()),
            "DOCKER_SOCKET": os.environ.get("DOCKER_HOST", "/var/run/docker.sock").removeprefix("unix://"),
            "DOCKER_ROOT": engine.info()["DockerRootDir"],
        }
        made = Stack(engine, folder, images | own)
        try:
            made.up()
            create = ("createsuperuser", "--noinput", "--username", "ada", "--email", "")
            made.web("env", f"DJANGO_SUPERUSER_PASSWORD={PASSWORD}", "python", "manage.py", *create)
            made.dms("onboard")
            yield made
        finally:
            print(made.compose("logs", "--no-color", "--tail", "40"))
            made.compose("down", "--volumes")
            for workload in made.workloads():
                workload.remove(force=True)


def test_the_superuser_logs_in_to_styled_pages(stack: Stack) -> None:
    with httpx.Client(base_url=stack.url, follow_redirects=True, trust_env=False, timeout=60) as browser:
        token = re.search(r'name="csrfmiddlewaretoken" value="(\w+)"', browser.get("/login/").text)
        assert token
        form = {"csrfmiddlewaretoken": token[1], "login": "ada", "password": PASSWORD}
        assert browser.post("/login/", data=form).url.path == "/"
        for path in ("/", "/admin/"):
            files = re.findall(r'(?:href|src)="(/static/[^"#]+)', browser.get(path).text)
            assert {browser.get(file).status_code for file in set(files)} == {200}
        assert "/help/site/people/" in browser.get("/help/", params={"words": "chain"}).text
        assert browser.get("/help/file/pictures/chain.svg").status_code == 200


def test_the_image_has_the_locked_packages_and_no_compiler(stack: Stack) -> None:
    versions = parse_pip_list(stack.web("pip", "list", "--format", "json"))
    assert read_locked_versions("requirements.txt").items() <= versions.items()
    assert "libp2p" not in versions
    assert stack.web("sh", "-c", "command -v gcc cc node; git --version").startswith("git version")


def test_postgresql_and_redis_have_no_network(stack: Stack) -> None:
    for service in ("postgres", "redis"):
        (container,) = stack.containers(service)
        assert list(container.attrs["NetworkSettings"]["Networks"]) == ["none"]


def test_worker_container_detects_the_engine_start_time(stack: Stack) -> None:
    ask = (
        f"import dmsweb; from {find_engine_start_time.__module__} import {find_engine_start_time.__name__} as find; "
        f"print(find('{ENGINE}'))"
    )
    inside = datetime.fromisoformat(stack.compose("exec", "-T", "worker", "python", "-c", ask).strip())
    assert abs(inside - find_engine_start_time(f"unix://{stack.variables['DOCKER_SOCKET']}")) < timedelta(
        seconds=2
    )


def test_host_path_is_mounted_only_if_the_worker_container_sees_it(stack: Stack) -> None:
    (stack.folder / "media" / "song").write_text("la la")
    stack.dms("allow", "host_paths")
    stack.deploy("seen", "cat /data/song", str(stack.folder / "media"), kind="task")
    assert "la la" in stack.dms("logs", "seen")
    said = stack.deploy("unseen", "true", "/usr/share", kind="task", fails=True)
    assert "mount it into the worker" in " ".join(said.split())


def test_the_image_can_back_the_site_up(stack: Stack) -> None:
    stack.dms("backup", str(backup := stack.folder / "home" / "site.dmsbackup"))
    assert backup.stat().st_size


def test_data_and_a_running_service_outlast_down_and_up(stack: Stack) -> None:
    stack.deploy("keeper", "echo kept > /data/note; echo up; trap exit TERM; sleep 3000 & wait", "notes")
    before = [(one.id, one.attrs["State"]["StartedAt"]) for one in stack.workloads()]
    assert len(before) == 1
    stopped = stack.containers()
    stack.compose("stop")
    for container in stopped:
        container.reload()
        assert container.attrs["State"]["ExitCode"] != 137, f"{container.name} had to be killed"
    stack.compose("down")
    assert stack.containers() == []
    stack.up()
    assert [(one.id, one.attrs["State"]["StartedAt"]) for one in stack.workloads()] == before
    assert stack.dms("logs", "keeper") == "up\n"
    assert stack.dms("exec", "keeper", "--", "cat", "/data/note") == "kept\n"
    wait_for(lambda: "keeper" in stack.dms("stats"), timeout_s=START_S, what="a sample of the service")
    stack.dms("stop", "keeper", "--wait")
    assert stack.workloads() == []
