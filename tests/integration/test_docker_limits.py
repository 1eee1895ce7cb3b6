"""Engines that cannot apply all limits run containers without them, and say so. The real engine is behind a proxy."""

import http.client
import json
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingMixIn, UnixStreamServer
from typing import Any

import pytest

from dmsweb.launch.doctor.containers import resolve_engine_socket
from tests.integration.docker_rig import Rig
from workers.docker.engine import Engine
from workers.docker.executor import DockerExecutor
from workers.executors.base import ExecutionState

SOCKET = resolve_engine_socket()
REFUSED = {
    "NanoCpus": "NanoCPUs can not be set, as your kernel does not support CPU CFS scheduler",
    "Ulimits": "error setting rlimits for ready process: error setting rlimit type 7: operation not permitted",
}


class Real(http.client.HTTPConnection):
    """A connection to the real engine."""

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.connect(SOCKET)


class Handler(BaseHTTPRequestHandler):
    """Passes requests on, and refuses CPU quotas and high ulimits as engines do that cannot set them."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        options = json.loads(body)["HostConfig"] if "/containers/create" in self.path else {}
        if all(limit["Hard"] <= 1024 for limit in options.get("Ulimits") or ()):
            options.pop("Ulimits", None)
        for option in REFUSED.keys() & options.keys():
            self._answer(400, json.dumps({"message": REFUSED[option]}).encode())
            return
        real = Real("localhost")
        real.request(self.command, self.path, body, {"Content-Type": "application/json"})
        answer = real.getresponse()
        content = answer.read()
        if self.path.endswith("/info"):
            facts: dict[str, Any] = getattr(self.server, "facts")  # noqa: B009
            content = json.dumps(json.loads(content) | facts).encode()
        self._answer(answer.status, content)
        real.close()

    do_POST = do_DELETE = do_HEAD = do_PUT = do_GET

    def _answer(self, status: int, body: bytes) -> None:
        self.send_response(status)
        if status not in (204, 304):
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def address_string(self) -> str:
        """A socket has none."""
        return "here"

    def log_message(self, *_: object) -> None:
        """Say nothing."""


class Proxy(ThreadingMixIn, UnixStreamServer):
    daemon_threads = True


@contextmanager
def limited(path: Path, **facts: bool) -> Iterator[Engine]:
    """Return an engine that says these facts about itself."""
    with Proxy(str(path), Handler) as server:
        server.facts = facts  # type: ignore[attr-defined]
        threading.Thread(target=server.serve_forever).start()
        try:
            yield Engine({"DOCKER_HOST": f"unix://{path}"})
        finally:
            server.shutdown()


@pytest.mark.parametrize("says_so", [False])
def test_a_kernel_without_cpu_quota_runs_containers(rig: Rig, tmp_path: Path, says_so: bool) -> None:
    with limited(tmp_path / "engine.sock", **({"CpuCfsQuota": False} if says_so else {})) as engine:
        docker = DockerExecutor(rig.node, rig.home, engine=engine)
        assert docker.check_availability().unlimited == (["CPU"] if says_so else [])
        found = docker.start(rig.request("sleep", "600", type="service"))
        assert found.state is ExecutionState.RUNNING
        assert [note.partition(":")[0] for note in found.notes] == ["the container engine cannot limit CPU"]
        assert docker.check_availability().unlimited == ["CPU"]


def test_a_kernel_without_a_memory_controller_runs_containers(rig: Rig, tmp_path: Path) -> None:
    with limited(tmp_path / "engine.sock", MemoryLimit=False, CpuCfsQuota=False) as engine:
        docker = DockerExecutor(rig.node, rig.home, engine=engine)
        found = docker.start(rig.request("sleep", "600", type="service"))
        assert found.state is ExecutionState.RUNNING
        assert "it may use more memory than it was granted" in found.notes[1]
        (container,) = engine.client().containers(filters={"label": f"dms.node={rig.node}"})
        limits = engine.client().inspect_container(container["Id"])["HostConfig"]
        assert (limits["Memory"], limits["NanoCpus"], limits["PidsLimit"] > 0) == (0, 0, True)


def test_refused_ulimits_do_not_affect_the_next_container(rig: Rig, tmp_path: Path) -> None:
    with limited(tmp_path / "engine.sock", CpuCfsQuota=False) as engine:
        docker = DockerExecutor(rig.node, rig.home, engine=engine)
        asked = (262144, 600)
        for files in asked:
            params = {"ulimits": {"nofile": {"soft": files, "hard": files}}}
            found = docker.start(rig.request("sleep", "600", type="service", params=params))
            assert ("cannot limit `ulimits`" in " ".join(found.notes)) == (files > 1024)
        client = engine.client()
        listed = client.containers(filters={"label": f"dms.node={rig.node}"})
        given = (client.inspect_container(one["Id"])["HostConfig"]["Ulimits"] or () for one in listed)
        # Podman lists its own limits, too.
        assert [limit["Hard"] for limits in given for limit in limits if limit["Hard"] in asked] == [600]
