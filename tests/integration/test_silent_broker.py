"""Wake-ups and a real Redis that accepts connections but does not answer."""

import os
import signal
import socket
from pathlib import Path

import pytest
from celery import Celery
from redis import Redis

from dmsweb.celery import app as sites_app
from node import wake
from tests.support.services import find_free_port, run_redis


def test_unresponsive_broker_delays_only_the_first_caller(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with run_redis(tmp_path) as url, Redis.from_url(url) as client, Celery(set_as_current=False) as app:
        app.conf.broker_url = url.replace("unix://", "redis+socket://")
        app.conf.broker_transport_options = sites_app.conf.broker_transport_options
        monkeypatch.setattr(wake, "current_app", app)
        monkeypatch.setattr(wake, "_silent_until", 0.0)
        pid = client.info()["process_id"]
        os.kill(pid, signal.SIGSTOP)
        try:
            wake.enqueue_now("task", queue="first")
        finally:
            os.kill(pid, signal.SIGCONT)
        wake.enqueue_now("task", queue="next")
        assert client.llen("next") == 0
        monkeypatch.setattr(wake, "_silent_until", 0.0)
        wake.enqueue_now("task", queue="later")
        assert client.llen("later") == 1


def test_connection_to_the_broker_ends_soon_after_a_cut(tmp_path: Path) -> None:
    port = find_free_port()
    with run_redis(tmp_path) as url, Redis.from_url(url) as control, Celery(set_as_current=False) as app:
        control.config_set("bind", "127.0.0.1")
        control.config_set("port", port)
        app.conf.broker_url = f"redis://127.0.0.1:{port}/0"
        app.conf.broker_transport_options = sites_app.conf.broker_transport_options
        with app.connection_for_read() as broker:
            link = broker.default_channel.client.connection_pool.get_connection()._sock
            assert link.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            assert 0 < link.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) <= 30_000
