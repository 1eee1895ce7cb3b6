"""The first contact with an engine tells a slow one from one that hangs."""

import json
import socket
import threading
import time
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from workers.docker import engine as module
from workers.docker.engine import Engine

pytestmark = pytest.mark.ci

PROBE_S = 1.0
FACTS = {"Version": "28.5.1", "ApiVersion": "1.41", "SecurityOptions": ["name=rootless"]}


class Slow(BaseHTTPRequestHandler):
    def do_GET(self):
        if not self.path.endswith("/_ping"):
            time.sleep(PROBE_S + 0.2)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(FACTS | {"KernelVersion": module.platform.release()}).encode())


@pytest.fixture(autouse=True)
def short_probe(monkeypatch):
    monkeypatch.setattr(module, "NUMBERS", replace(module.NUMBERS, docker_probe_timeout_s=PROBE_S))


def test_an_engine_that_is_slow_to_describe_itself_is_available_with_its_facts():
    with ThreadingHTTPServer(("127.0.0.1", 0), Slow) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            engine = Engine({"DOCKER_HOST": f"tcp://127.0.0.1:{server.server_port}"})
            assert engine.check_availability().available and engine.is_apart
        finally:
            server.shutdown()


def test_an_engine_that_answers_no_ping_is_not_available():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        found = Engine({"DOCKER_HOST": f"tcp://127.0.0.1:{silent.getsockname()[1]}"}).check_availability()
    assert not found.available and "has not answered in time" in found.detail
