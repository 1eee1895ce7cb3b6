"""The Python API in threads, worker processes and notebooks: each caller gets its own response."""

import asyncio
import copy
import json
import multiprocessing
import pickle
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import repeat
from pathlib import Path
from typing import Any

import pytest

from dmsweb.client import Client, InvalidArgument, Job, JobFailed, Refusal, WaitTimeout
from dmsweb.client.errors import SiteRefusal

TIMEOUT_S = 30
COPIERS = [copy.copy, copy.deepcopy, lambda original: pickle.loads(pickle.dumps(original))]


class EchoSite(BaseHTTPRequestHandler):
    """Has a failed job of every name, and answers a behavior with its request and the caller's port."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:  # noqa: N802
        name = self.path.split("/")[-2]
        self._send_json({"id": name, "name": name, "status": "Failed", "reason": "exit code 1"})

    def do_POST(self) -> None:  # noqa: N802
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path.endswith("/interrupt"):
            self._interrupt_caller(request["sent"])
        else:
            self._send_json(request | {"port": self.client_address[1]})

    def _interrupt_caller(self, response_start: str) -> None:
        self.wfile.write(response_start.encode())
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)

    def _send_json(self, document: dict[str, Any]) -> None:
        body = json.dumps(document).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *arguments: object) -> None:
        pass


@pytest.fixture
def client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with ThreadingHTTPServer(("127.0.0.1", 0), EchoSite) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        with Client(url, "token", home=tmp_path, on_message=lambda text: None) as connected:
            yield connected
        server.shutdown()


def test_threads_get_their_own_responses_while_others_close_the_client(client: Client) -> None:
    def fetch_name(name: str) -> str:
        if name.endswith("0"):
            client.close()
        return client.get(name).name

    names = [f"job{number}" for number in range(60)]
    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(fetch_name, names)) == names


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_forked_process_opens_its_own_connection(client: Client) -> None:
    parent_port = client.invoke("/echo")["port"]
    context = multiprocessing.get_context("fork")
    child_port = context.Value("i", parent_port)

    def report_port() -> None:
        child_port.value = client.invoke("/echo")["port"]
        client.close()

    child = context.Process(target=report_port)
    child.start()
    child.join(TIMEOUT_S)
    assert child_port.value != parent_port
    assert client.invoke("/echo")["port"] == parent_port


@pytest.mark.ci
def test_clients_jobs_and_failures_can_be_passed_between_processes(client: Client) -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as processes:
        jobs = list(processes.map(Client.get, repeat(client), ["first", "second"], timeout=TIMEOUT_S))
        failure = processes.submit(Job.wait, jobs[1]).exception(TIMEOUT_S)
    assert [job.refresh().name for job in jobs] == ["first", "second"]
    assert isinstance(failure, JobFailed)
    assert failure.job.refresh() == jobs[1]


@pytest.mark.parametrize("make_copy", COPIERS)
def test_copied_exceptions_keep_type_message_and_attributes(
    client: Client, make_copy: Callable[[Refusal], Refusal]
) -> None:
    job = client.get("train")
    for original in (
        Refusal("full", "the disk is full", status=507, hint="free some space", needed=3),
        SiteRefusal({"type": "urn:dms:problem:gone", "detail": "it is gone"}, 404),
        InvalidArgument("cpu is negative"),
        JobFailed(job, "exit code 1"),
        WaitTimeout(job),
    ):
        original.add_note("a note")
        copied = make_copy(original)
        assert (type(copied), str(copied), vars(copied)) == (type(original), str(original), vars(original))


@pytest.mark.parametrize("sent", ["", "HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{"])
def test_interrupted_connection_is_not_used_again(client: Client, sent: str) -> None:
    port = client.invoke("/echo")["port"]
    previous_handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            client.invoke("/interrupt", {"sent": sent})
    finally:
        signal.signal(signal.SIGINT, previous_handler)
    response = client.invoke("/echo", {"number": 2})
    assert response["number"] == 2
    assert response["port"] != port


def test_calls_work_inside_a_running_event_loop(client: Client) -> None:
    async def run_cell() -> str:
        return client.get("train").wait(TIMEOUT_S, check=False).state

    assert asyncio.run(run_cell()) == "Failed"
