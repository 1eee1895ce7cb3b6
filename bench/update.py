"""`update`: one changed service of five beside Docker Compose, the gap where there must be one, and failed requests.

Both get the same compose file, and take turns on the same engine. `docker-compose` on PATH is the peer.

The times are medians of five rounds, beside Compose 5.5. Before the site stops the old container, it asks for bids,
tries the image, and hands the names over. Compose stops the old container first. Failed requests are counted over ten
updates, under 50 requests a second through the web address.
"""

import http.client
import itertools
import json
import os
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import docker

from bench.move import pause_share
from bench.open import host_and_cookie
from bench.result import Result
from bench.site import BenchSite
from bench.turns import in_turns
from capabilities.config.numbers import NUMBERS
from tests.support import versions
from tests.support.require import require
from tests.support.services import find_free_port, wait_for

ROUNDS, UPDATES, PER_S = 5, 10, 50
OTHERS = ("db", "cache", "queue")
LOOK_S = 0.01
_VERSIONS = itertools.count(1)


@dataclass(slots=True)
class Project:
    """A compose folder with five services. `web` is reached only from within, `fixed` by a public port."""

    folder: Path
    port: int
    up: Callable[[], object]
    rest: Callable[[], None] = lambda: None
    web: int = 0
    fixed: int = 0

    def write(self) -> None:
        """Write the file with the present versions."""

        def service(version: int, **more: Any) -> dict[str, Any]:
            # With a limit of cores, the program's own start would take longer than all that is measured.
            command = ["service", f"v{version}", "0"]
            return {"image": versions.IMAGE, "command": command, "init": True, "mem_limit": "64m"} | more

        public = f"127.0.0.1:{self.port}:8080"
        services = {name: service(0) for name in OTHERS}
        services |= {"web": service(self.web), "fixed": service(self.fixed, ports=[public])}
        self.folder.mkdir(exist_ok=True)
        (self.folder / "compose.yaml").write_text(json.dumps({"services": services}))

    def change_s(self) -> float:
        """Give `web` a new version, and return how long the command takes."""
        self.web = next(_VERSIONS)
        self.write()
        begun = time.monotonic()
        self.up()
        took = time.monotonic() - begun
        self.rest()
        return took

    def gap_s(self) -> float:
        """Give `fixed` a new version, and return the time between the last old answer and the first new one."""
        self.fixed = next(_VERSIONS)
        self.write()
        with ThreadPoolExecutor(1) as pool:
            last, done = time.monotonic(), pool.submit(self.up)
            while (said := _version(self.port, {})) != f"v{self.fixed}":
                if said:
                    last = time.monotonic()
                if done.done():
                    done.result()
                if time.monotonic() - last > 120:
                    raise TimeoutError(f"port {self.port} does not answer")
                time.sleep(LOOK_S)
            gap = time.monotonic() - last
            done.result()
        self.rest()
        return gap


def _version(port: int, headers: dict[str, str]) -> str:
    """Return the version that answers at a port of the loopback; "" if the request fails."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=30)) as link:
        try:
            link.request("GET", "/", headers=headers)
            answer = link.getresponse()
            return answer.read().decode().split()[0] if answer.status == 200 else ""
        except OSError, http.client.HTTPException:
            return ""


@contextmanager
def _composed(folder: Path) -> Iterator[Project]:
    def compose(*words: str) -> str:
        command = [
            require("compose"),
            "-p",
            f"dms-bench-{os.getpid()}",
            "-f",
            str(folder / "compose.yaml"),
            *words,
        ]
        return subprocess.run(command, check=True, capture_output=True, text=True, timeout=300).stdout

    project = Project(folder, find_free_port(), lambda: compose("up", "-d"))
    project.write()
    try:
        project.up()
        yield project
    finally:
        compose("down", "-t", "1")


@contextmanager
def _applied(site: BenchSite, folder: Path) -> Iterator[Project]:
    file = str(folder / "compose.yaml")
    project = Project(
        folder, find_free_port(), lambda: site.cli("apply", "-f", file, "--name", "bench", "--wait")
    )
    project.write()
    try:
        project.up()
        rows = json.loads(site.cli("get", "allocations", "--json"))["items"]
        (project.port,) = (port["public"] for row in rows for port in row["ports"])
        project.rest = partial(_rest, rows[0]["id"].partition("_")[0])
        yield project
    finally:
        site.cli("stop", "bench", "--wait")


def _failed_requests(site: BenchSite, project: Project) -> Result:
    """Update `web` again and again while requests come through its web address at a fixed rate."""
    rows = json.loads(site.cli("get", "allocations", "--json"))["items"]
    host, cookie = host_and_cookie(
        site, 8080, next(row["id"] for row in rows if row["name"] == "web").partition("_")[2]
    )
    port, headers, over = int(host.rpartition(":")[2]), {"Host": host, "Cookie": cookie}, threading.Event()

    def visit() -> list[str]:
        with ThreadPoolExecutor(64) as visitors:
            asked, begun = list[Future[str]](), time.monotonic()
            while not over.wait(max(0.0, begun + len(asked) / PER_S - time.monotonic())):
                asked.append(visitors.submit(_version, port, headers))
        return [one.result() for one in asked]

    with ThreadPoolExecutor(1) as pool:
        visits = pool.submit(visit)
        try:
            for _ in range(UPDATES):
                project.change_s()
        finally:
            over.set()
    answers = visits.result()
    failed, all_seen = answers.count(""), len(set(answers) - {""}) == UPDATES + 1
    return Result("update-failed-requests", failed, 0, f"of {len(answers)}", 0, not failed and all_seen)


def _rest(deployment: str) -> None:
    """Wait until the instances that were replaced have ended, so that they do not slow the next measurement."""
    with closing(docker.from_env()) as engine:

        def ended() -> bool:
            containers = engine.api.containers(filters={"label": f"dms.deployment={deployment}"})
            return len(containers) <= len(OTHERS) + 2

        wait_for(ended, what="the former instances to end", timeout_s=60, every_s=0.2)


def run() -> list[Result]:
    """Start the five services on both sides, and change them in turns."""
    with closing(docker.from_env(timeout=300)) as engine:
        versions.ensure_image(engine)
    with (
        tempfile.TemporaryDirectory(prefix="dms-bench-update-") as name,
        BenchSite(Path(name) / "home") as site,
    ):
        site.cli("onboard", "--cpu", "1", "--ram", "4GiB", "--disk", "20GiB", "--no-gpu")
        with _applied(site, Path(name) / "ours") as ours, _composed(Path(name) / "theirs") as theirs:
            ours.change_s()  # the node builds its own image for the first take-over
            took, usual = in_turns(ROUNDS, {"apply": ours.change_s, "compose": theirs.change_s})
            gap, usual_gap = in_turns(ROUNDS, {"our gap": ours.gap_s, "compose's gap": theirs.gap_s})
            failed = _failed_requests(site, ours)
    return [
        Result.at_most(1.0, "update-one", took, usual + NUMBERS.allocation_up_s, "s"),
        Result("update-gap", gap, usual_gap, "s", usual_gap + 1, gap <= usual_gap + 1),
        failed,
        pause_share(),
    ]
