"""Files, secrets and tags as changes, and going back without a registry: on a further node and on another site.

The engine that runs the services is the judge.
"""

import json
import os
import uuid
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import docker
import pytest
from docker import DockerClient
from docker.models.containers import Container

from tests.integration.docker_registry import Registry, run_registry
from tests.support.multisite.deployments import get_peer_id
from tests.support.multisite.worker_machines import onboard_machine
from tests.support.require import require
from tests.support.rotation import take_turns
from tests.support.services import wait_for
from tests.support.site import Site
from tests.support.testbed import Bed
from tests.support.workers import run_machines
from workers.executors.base import LABEL
from workers.images.base_files import build_busybox_layer

pytestmark = pytest.mark.timeout(1200)
LOGIN = {"username": "user", "password": "secret"}
SIZE = {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}
RUNS = ["sh", "-c", "test $RELEASE != broken || exit 3; trap exit TERM; sleep 900 & wait"]


class Shop:
    """A deployment with a service of a private image, one that is built on that image, and one that has neither."""

    def __init__(self, site: Site, engine: DockerClient, peer: str, host: str, folder: Path) -> None:
        self.site, self.engine, self.peer, self.folder = site, engine, peer, folder
        self.name = f"shop-{uuid.uuid4().hex[:6]}"
        self.image = f"{host}/{self.name}:1"
        self.web: dict[str, Any] = {}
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
        web = service(image=self.image, files=files, environment=["KEY=${secret:KEY}"], **self.web)
        allocations = {
            "web": web | {"volume": [{"type": "local", "src": self.name, "mount_destination": "/config"}]},
            "built": service(build="app"),
            "other": service(image="dms.local/base:1", environment=["RELEASE=none"]),
        }
        nodes = {"one": {"allocations": list(allocations), "peer": self.peer}}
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


@contextmanager
def made(site: Site, engine: DockerClient, peer: str, host: str, folder: Path) -> Iterator[Shop]:
    shop = Shop(site, engine, peer, host, folder)
    try:
        yield shop
    finally:
        site.cli("delete", shop.name, "--stop", "--volumes", "--yes", check=False)
        with suppress(docker.errors.APIError):
            for image in engine.images.list():
                if shop.name in json.dumps([image.attrs["RepoDigests"], image.attrs["Config"]["Labels"]]):
                    engine.images.remove(str(image.id), force=True)


def changes_and_goes_back(shop: Shop, registries: Sequence[Registry], lister: Site) -> None:
    """`lister` is the site whose node runs the services."""
    shop.push("1")
    shop.site.cli("secrets", "set", "KEY", stdin="the first value")
    shop.write("app/Dockerfile", f"FROM {shop.image}\nLABEL of={shop.name}\n")
    for name in ("both", "gone", "mine"):
        shop.write(f"config/{name}", "1")
    assert shop.apply()[0] == {"web", "built", "other"}
    listed = {row["image_id"] for row in lister.read("/images/", limit=500)["items"]}
    assert {shop.containers()[name].attrs["Image"] for name in ("web", "built")} <= listed

    for path in shop.folder.glob("*/*"):
        os.utime(path, (1_000_000, 1_000_000))
    assert shop.apply("--pull")[0] == set()

    shop.inside("web", "echo -n own > /config/both")
    (shop.folder / "config" / "gone").unlink()
    for name in ("both", "mine"):
        shop.write(f"config/{name}", "2")
    replaced, said = shop.apply()
    assert replaced == {"web"} and "3 files" in said
    assert shop.inside("web", "cd /config; grep . *").split() == ["both:2", "both.kept-1:own", "mine:2"]
    wait_for(
        lambda: any("'both.kept-1'" in line for line in shop.timeline()), what="the line of the conflict"
    )

    # The tag moves on the node, to an image that fails. The secret and the folder change with it.
    shop.push("broken")
    shop.site.cli("secrets", "set", "KEY", stdin="the second value")
    shop.write("config/mine", "3")
    shop.web = {"pull_policy": "always"}
    shop.apply(code=1)
    assert shop.inside("web", "echo $RELEASE $KEY; cat /config/mine").split("\n") == [
        "1 the first value",
        "2",
    ]

    shop.push("2")
    shop.write("config/mine", "2")
    shop.web = {}
    replaced, said = shop.apply("--pull", "--yes")
    assert (
        replaced == {"web", "built"} and "KEY has a new value" in said and f"{shop.image} has moved" in said
    )
    assert "second value" not in said
    assert [shop.inside(name, "echo $RELEASE") for name in ("web", "built")] == ["2", "2"]
    assert shop.apply("--pull")[0] == set()

    for one in registries:
        one.kill()
    assert "cannot find out whether" in shop.apply("--pull", code=1)[1]
    assert shop.do("rollback", shop.name, "--to", "1", "--yes")[0] == {"web", "built"}
    assert [shop.inside(name, "echo $RELEASE") for name in ("web", "built")] == ["1", "1"]
    assert shop.inside("web", "cd /config; grep . *").split() == [
        "both:1",
        "both.kept-1:own",
        "gone:1",
        "mine:1",
    ]


@take_turns(1, 2, others=pytest.mark.soak)
def test_file_secret_and_tag_changes_roll_out_and_back_on_a_worker_node(
    docker_client: DockerClient, tmp_path: Path
) -> None:
    for what in ("assets", "postgres", "redis"):
        require(what)
    with run_machines() as site, run_registry(tmp_path / "registry", auth=True) as store:
        site.join("two")
        site.reached("two", "not onboarded")
        onboard_machine(site, "--node", "two")
        (tmp_path / "shop").mkdir()
        with made(
            site.host, docker_client, site.node("two")["peer_id"], store.host, tmp_path / "shop"
        ) as shop:
            changes_and_goes_back(shop, [store], site.host)


@take_turns(0, 2, others=pytest.mark.soak)
def test_file_secret_and_tag_changes_roll_out_and_back_on_another_site(idle: Bed, tmp_path: Path) -> None:
    one, two, _ = idle.sites
    with ExitStack() as stack:
        # An engine speaks HTTP only with its own loopback, so each site has a process of the same registry there.
        stores = [
            stack.enter_context(run_registry(tmp_path / "registry", auth=True, port=5000, netns=site.netns))
            for site in (one, two)
        ]
        engine = stack.enter_context(closing(DockerClient(two.docker)))
        (tmp_path / "shop").mkdir()
        shop = stack.enter_context(made(one, engine, get_peer_id(two), stores[0].host, tmp_path / "shop"))
        changes_and_goes_back(shop, stores, two)
