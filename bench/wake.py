"""The first request to a sleeping service, beside `docker start` and the same request."""

import json
import statistics
import tempfile
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import docker
import httpx
from docker.models.containers import Container

from bench.result import Result
from bench.site import BenchSite

MORE_S, ROUNDS, PATIENCE_S = 0.5, 5, 120
IMAGE = "dms.local/base:1"
SERVER = ["sh", "-c", "trap exit TERM; echo up > /tmp/index.html; httpd -f -p 8000 -h /tmp & wait"]


def _await_sleep(site: BenchSite, http: httpx.Client, key: str) -> None:
    login = {"Authorization": f"Bearer {site.token}"}
    for _ in range(PATIENCE_S):
        ended = http.get(f"{site.url}/api/v1/deployments/{key}/", headers=login).json()["completed_at"]
        time.sleep(1)
        if ended:
            return
    raise TimeoutError("the service does not sleep")


def _bare(container: Container, http: httpx.Client) -> float:
    began = time.monotonic()
    container.start()
    container.reload()
    address = container.attrs["NetworkSettings"]["Networks"]["bridge"]["IPAddress"]
    while time.monotonic() < began + PATIENCE_S:
        with suppress(httpx.ConnectError):
            http.get(f"http://{address}:8000/").raise_for_status()
            return time.monotonic() - began
        time.sleep(0.005)
    raise TimeoutError("the container does not answer")


def run() -> list[Result]:
    """Wake a web server and start a stopped container of it, in turns."""
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="dms-bench-wake-"))
        site = stack.enter_context(BenchSite(Path(folder, "home")))
        http = stack.enter_context(httpx.Client(trust_env=False, timeout=PATIENCE_S))
        site.onboard()
        key = json.loads(site.cli("run", "--json", "--name", "nap", "--sleep-after", "1s", IMAGE, *SERVER))[
            "id"
        ]
        stack.callback(site.cli, "delete", key, "--stop")
        _await_sleep(site, http, key)
        token = site.cli("service-token", "new", key, "8000").strip()
        container = stack.enter_context(closing(docker.from_env())).containers.create(IMAGE, SERVER)
        stack.callback(container.remove, force=True)
        ours, floor = [], []
        for _ in range(ROUNDS):
            _await_sleep(site, http, key)
            floor.append(_bare(container, http))
            container.stop()
            answer = http.get(site.url, headers={"Authorization": f"Bearer {token}"}).raise_for_status()
            ours.append(answer.elapsed.total_seconds())
    return [Result.within(MORE_S, "wake", statistics.median(ours), statistics.median(floor), "s")]
