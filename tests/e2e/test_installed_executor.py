"""An executor from another package runs a service on an unchanged site."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest

from tests.support import plain_executor
from tests.support.executor_package import install_executor_package
from tests.support.live.operations import onboard_when_free
from tests.support.services import wait_for
from tests.support.site import ROOT, Site, running_site

# The alarm ends the server even if the test is killed.
SERVER = """
import http.server, os, signal, sys
signal.alarm(300)
os.chdir(sys.argv[1])
address = "127.0.0.1", int(os.environ["PORT"])
http.server.HTTPServer(address, http.server.SimpleHTTPRequestHandler).serve_forever()
"""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    source = Path(plain_executor.__file__).read_text()
    install_executor_package(tmp_path, source, {"plain": "PlainExecutor"})
    with running_site({"PYTHONPATH": str(tmp_path)}) as site:
        onboard_when_free(site)
        yield site


@contextmanager
def start_command(site: Site, *words: str) -> Iterator[subprocess.Popen[str]]:
    """Run `./dms` in a new interpreter, which finds the package. `Site.cli` forks one that has started earlier."""
    environment = {**os.environ, **site.environment, "DMS_HOME": str(site.home)}
    with subprocess.Popen(
        [ROOT / "dms", *words], env=environment, stdout=subprocess.PIPE, text=True
    ) as command:
        try:
            yield command
        finally:
            command.terminate()


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def fetch_greeting(port: int) -> str:
    return httpx.get(f"http://127.0.0.1:{port}/greeting", trust_env=False).text


def test_service_is_reachable_at_its_public_port_and_through_forward(site: Site, tmp_path: Path) -> None:
    (tmp_path / "greeting").write_text("hello")
    service = {
        "type": "service",
        "executor": "plain",
        "resources": {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": "16MiB"}},
        "execution": {"type": "plain", "cmd": [sys.executable, "-c", SERVER, str(tmp_path)]},
        "healthcheck": {"type": "tcp", "port": 80, "interval": "1s"},
    }
    node = {"allocations": ["web"], "ports": [{"public": 0, "private": 80, "allocation": "web"}]}
    file = tmp_path / "web.json"
    file.write_text(json.dumps({"version": "V1", "allocations": {"web": service}, "nodes": {"one": node}}))

    with start_command(site, "deploy", "-f", str(file), "--name", "web", "--wait") as deploy:
        assert deploy.wait(timeout=60) == 0, site.log("worker")

    (allocation,) = site.read("/allocations/")["items"]
    assert (allocation["executor"], allocation["status"]) == ("plain", "running")
    public_port = allocation["ports"][0]["public"]
    assert fetch_greeting(public_port) == "hello"

    with start_command(site, "forward", "web", "0:80", "--json") as forward:
        assert forward.stdout is not None
        assert fetch_greeting(json.loads(forward.stdout.readline())["port"]) == "hello"

    site.cli("stop", "web", "--wait")
    wait_for(lambda: not is_listening(public_port), timeout_s=10, what="the end of the service")
