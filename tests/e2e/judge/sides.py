"""Run the compose file of a folder with Docker Compose and on a site, and return what each side shows."""

import json
import re
import subprocess
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event
from typing import Any

from docker import APIClient

from deployments.rules.states import ALLOCATION_TERMINAL
from tests.e2e.judge.facts import Facts, facts
from tests.support.engine import connect_to_engine, is_podman
from tests.support.live.allocations import get_allocations, read_log
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site

PATIENCE_S = 180


@dataclass
class Seen:
    """The facts and the output of each service, and the paths of the members that `deploy` has listed."""

    facts: dict[str, Facts]
    printed: dict[str, str]
    listed: list[str] = field(default_factory=list)


def compose(folder: Path, *words: str) -> str:
    """Run Docker Compose in a folder, and return what it has printed."""
    command = [require("compose_5"), *words]
    done = subprocess.run(
        command, cwd=folder, capture_output=True, text=True, timeout=PATIENCE_S, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def with_compose(folder: Path, engine: APIClient) -> Seen:
    """Run the project with Docker Compose, and remove it."""

    def containers() -> dict[str, Any]:
        found = (engine.inspect_container(key) for key in compose(folder, "ps", "--all", "--quiet").split())
        return {one["Config"]["Labels"]["com.docker.compose.service"]: one for one in found}

    def look() -> dict[str, tuple[bool, str]]:
        return {
            name: (not engine.inspect_container(one)["State"]["Running"], engine.logs(one).decode())
            for name, one in made.items()
        }

    try:
        with _health_timer(folder.name) if is_podman() else nullcontext():
            compose(folder, "up", "--detach", "--pull", "never")
        made = containers()
        printed = _printed(look)
        return Seen(_facts(made, engine), printed)
    finally:
        compose(folder, "down", "--volumes", "--rmi", "local", "--timeout", "0")


def on_site(engine: APIClient, site: Site, services: list[str]) -> Seen:
    """Run the project of the current folder on a site, and remove its containers."""
    done = site.cli("deploy", "--wait", "--json", check=False, timeout_s=PATIENCE_S)
    answer = json.loads(done.stdout or "{}")
    assert "id" in answer, done.stdout + done.stderr
    called = {re.sub("[_.]", "-", name): name for name in services}

    def look() -> dict[str, tuple[bool, str]]:
        shown = site.json("show", answer["id"])
        return {
            called.get(name, name): (row["status"] in ALLOCATION_TERMINAL, read_log(site, shown, name))
            for name, row in get_allocations(shown).items()
        }

    try:
        assert done.returncode == 0, done.stdout + done.stderr
        printed = _printed(look)
        rows = engine.containers(all=True, filters={"label": f"dms.deployment={answer['id']}"})
        named = {row["Labels"].get("dms.allocation", "").partition(".")[2]: row for row in rows}
        made = {called[name]: engine.inspect_container(row) for name, row in named.items() if name in called}
        return Seen(_facts(made, engine), printed, [item["path"] for item in answer["warnings"]])
    finally:
        site.cli("stop", answer["id"], "--wait", check=False)
        site.cli("delete", answer["id"], check=False)


@contextmanager
def _health_timer(project: str) -> Iterator[None]:
    """Have Podman run a project's health checks each second. It leaves that to systemd, which the tests do not have."""
    over = Event()

    def tick() -> None:
        with connect_to_engine().api as engine:
            while not over.wait(1):
                for row in engine.containers(filters={"label": f"com.docker.compose.project={project}"}):
                    # A container without a check answers 409.
                    engine.get(f"{engine.base_url}/v5.0.0/libpod/containers/{row['Id']}/healthcheck")

    with ThreadPoolExecutor(1) as pool:
        ticking = pool.submit(tick)
        try:
            yield
        finally:
            over.set()
            ticking.result()


def _printed(look: Callable[[], Mapping[str, tuple[bool, str]]]) -> dict[str, str]:
    """Wait until each service has ended or has printed `end`, and return what each has printed."""
    last: dict[str, tuple[bool, str]] = {}

    def finished() -> bool:
        last.update(look())
        return all(ended or text.splitlines()[-1:] == ["end"] for ended, text in last.values())

    try:
        wait_for(finished, timeout_s=60, what="the end of every service", every_s=0.5)
    except AssertionError as error:
        raise AssertionError(f"{error}: {last}") from None
    return {name: text for name, (_, text) in last.items()}


def _facts(made: Mapping[str, Any], engine: APIClient) -> dict[str, Facts]:
    closed = {network["Name"] for network in engine.networks() if network["Internal"]} | {"none"}
    return {name: facts(one, made, closed) for name, one in made.items()}
