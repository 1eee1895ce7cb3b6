"""Files, secrets and tags as changes, and going back without a registry.

The engine that runs the services is the judge.
"""

import json
import os
import uuid
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import docker
import pytest
from docker import DockerClient
from docker.models.containers import Container

from tests.integration.docker_registry import Registry, run_registry
from tests.support.services import wait_for
from tests.support.site import Site
from workers.executors.base import LABEL
from workers.images.base_files import build_busybox_layer

LOGIN = {"username": "user", "password": "secret"}
SIZE = {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}
RUNS = ["sh", "-c", "trap exit TERM; sleep 900 & wait"]


class Shop:
    """A deployment with a service of a private image, and one that is built on that image."""

    def __init__(self, site: Site, engine: DockerClient, host: str, folder: Path) -> None:
        self.site, self.engine, self.folder = site, engine, folder
        self.name = f"shop-{uuid.uuid4().hex[:6]}"
        self.image = f"{host}/{self.name}:1"
        self.key = ""
        site.cli("registry", "login", host, "-u", "user", "--password-stdin", stdin="secret")

    def push(self, release: str) -> None:
        """Move the tag in the registry, and leave the engine as it was."""
        layer, (repository, _, tag) = build_busybox_layer(), self.image.rpartition(":")
        assert layer is not None
        had = self.engine.images.list(self.image)
        changes = [f"ENV RELEASE={release} PATH=/bin"]
        self.engine.api.import_image_from_data(
            layer.build_tar(), repository=repository, tag=tag, changes=changes
        )
        lines = self.engine.api.push(repository, tag, stream=True, decode=True, auth_config=LOGIN)
        assert not [line for line in lines if "error" in line]
        self.engine.images.remove(self.image)
        for image in had:
            image.tag(repository, tag)

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(exist_ok=True)
        (self.folder / name).write_text(text)

    def apply(self, *more: str, code: int = 0) -> tuple[set[str], str]:
        """Apply the folder; return the services that have another container afterwards, and what the command said."""

        def service(**execution: Any) -> dict[str, Any]:
            execution = {"type": "docker", "cmd": RUNS, **execution}
            return {"type": "service", "executor": "docker", "resources": SIZE, "execution": execution}

        files = [{"path": "/config", "bundle": "${folder:config}"}]
        web = service(image=self.image, files=files, environment=["KEY=${secret:KEY}"])
        allocations = {
            "web": web | {"volume": [{"type": "local", "src": self.name, "mount_destination": "/config"}]},
            "built": service(build="app"),
        }
        nodes = {"one": {"allocations": list(allocations)}}
        self.write("shop.json", json.dumps({"allocations": allocations, "nodes": nodes}))
        return self.do("apply", "-f", str(self.folder / "shop.json"), "--name", self.name, *more, code=code)

    def do(self, *command: str, code: int = 0) -> tuple[set[str], str]:
        before = {one.id for one in self.containers().values()}
        done = self.site.cli(*command, "--wait", check=False, timeout_s=400)
        self.key = self.site.read("/deployments/", name=self.name)["items"][0]["id"]
        assert done.returncode == code, done.stdout + done.stderr + "\n".join(self.timeline())
        return {
            name for name, one in self.containers().items() if one.id not in before
        }, done.stdout + done.stderr

    def containers(self) -> dict[str, Container]:
        found = self.engine.containers.list(
            filters={"label": [f"{LABEL}.deployment={self.key}", f"{LABEL}.allocation"]}, ignore_removed=True
        )
        return {
            one.labels[f"{LABEL}.allocation"].partition("~")[0].rpartition(".")[2]: one
            for one in reversed(found)
        }

    def inside(self, name: str, script: str) -> str:
        return str(self.containers()[name].exec_run(["sh", "-c", script]).output.decode().strip())

    def timeline(self) -> list[str]:
        return [line["text"] for line in self.site.json("show", self.key)["events"]]


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    with run_registry(tmp_path_factory.mktemp("registry"), auth=True) as running:
        yield running


@pytest.fixture(scope="module")
def shop(
    site: Site, docker_client: DockerClient, registry: Registry, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Shop]:
    shop = Shop(site, docker_client, registry.host, tmp_path_factory.mktemp("shop"))
    shop.push("1")
    site.cli("secrets", "set", "KEY", stdin="the first value")
    shop.write("app/Dockerfile", f"FROM {shop.image}\nLABEL of={shop.name}\n")
    for name in ("both", "gone", "mine"):
        shop.write(f"config/{name}", "1")
    assert shop.apply()[0] == {"web", "built"}
    yield shop
    site.cli("delete", shop.name, "--stop", "--volumes", "--yes", check=False)
    site.cli("secrets", "delete", "KEY", "--force")
    site.cli("registry", "logout", registry.host)
    with suppress(docker.errors.APIError):
        for image in docker_client.images.list():
            if shop.name in json.dumps([image.attrs["RepoDigests"], image.attrs["Config"]["Labels"]]):
                docker_client.images.remove(str(image.id), force=True)


def test_new_file_times_and_an_unmoved_tag_replace_nothing(shop: Shop) -> None:
    for path in shop.folder.glob("*/*"):
        os.utime(path, (1_000_000, 1_000_000))
    assert shop.apply("--pull")[0] == set()


def test_changed_files_secret_and_tag_roll_out_and_the_services_own_edit_is_kept(shop: Shop) -> None:
    shop.inside("web", "echo -n own > /config/both")
    (shop.folder / "config" / "gone").unlink()
    for name in ("both", "mine"):
        shop.write(f"config/{name}", "2")
    shop.push("2")
    shop.site.cli("secrets", "set", "KEY", stdin="the second value")

    replaced, output = shop.apply("--pull", "--yes")

    assert replaced == {"web", "built"}
    assert all(text in output for text in ("3 files", "KEY has a new value", f"{shop.image} has moved"))
    assert "second value" not in output
    assert shop.inside("web", "cd /config; grep . *").split() == ["both:2", "both.kept-1:own", "mine:2"]
    assert [shop.inside(name, "echo $RELEASE $KEY") for name in ("web", "built")] == [
        "2 the second value",
        "2",
    ]
    wait_for(lambda: any("'both.kept-1'" in line for line in shop.timeline()), what="the conflict's event")


def test_rollback_brings_images_and_files_back_without_the_registry(shop: Shop, registry: Registry) -> None:
    registry.kill()
    assert "cannot find out whether" in shop.apply("--pull", code=1)[1]

    assert shop.do("rollback", shop.name, "--to", "1", "--yes")[0] == {"web", "built"}

    assert [shop.inside(name, "echo $RELEASE") for name in ("web", "built")] == ["1", "1"]
    assert shop.inside("web", "cd /config; grep . *").split() == [
        "both:1",
        "both.kept-1:own",
        "gone:1",
        "mine:1",
    ]
