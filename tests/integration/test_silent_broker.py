"""Wake-ups and a real Redis that accepts connections but does not answer."""

import os
import signal
from pathlib import Path

import pytest
from celery import Celery
from redis import Redis

from dmsweb.celery import app as sites_app
from node import wake
from tests.support.services import run_redis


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
