"""The question to /readyz never blocks, waits for whoever listens, and asks again."""

import socket

from dmsweb.launch.processes.readiness import REQUEST_TIMEOUT_S, ReadinessProbe
from tests.support.services import wait_for


def answer(listener: socket.socket, text: bytes) -> None:
    link, _ = listener.accept()
    assert link.recv(1024).startswith(b"GET /readyz ")
    link.sendall(text)
    link.close()


def test_readiness_probe_retries_until_the_site_is_ready() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        question = ReadinessProbe("127.0.0.1", listener.getsockname()[1])
        assert not question.poll_ready(0)
        assert not question.poll_ready(1)
        answer(listener, b"HTTP/1.1 503 Service Unavailable\r\n\r\n")
        wait_for(lambda: question._link is None or question.poll_ready(1) or question._link is None)
        assert not question.poll_ready(2)
        answer(listener, b"HTTP/1.1 200 OK\r\n\r\n")
        wait_for(lambda: question.poll_ready(2), what="the answer")


def test_unanswered_readiness_request_is_retried() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        question = ReadinessProbe("127.0.0.1", listener.getsockname()[1])
        assert not question.poll_ready(0)
        assert not question.poll_ready(REQUEST_TIMEOUT_S + 1)
        listener.accept()[0].close()
        answer(listener, b"HTTP/1.1 200 OK\r\n\r\n")
        wait_for(lambda: question.poll_ready(REQUEST_TIMEOUT_S + 2), what="the answer")


def test_probe_is_not_ready_when_nothing_listens() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    assert not ReadinessProbe("127.0.0.1", port).poll_ready(0)
