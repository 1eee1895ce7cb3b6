"""The worker's queues, its periodic wake-ups and its sign of life."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
from celery import Celery

from node.logger.rules.context import bind, request_id
from node.wake import HERE, wake
from workers.runtime.bootsteps import READY, Periodic, Woken

LOAD = "from dmsweb.celery import app; app.loader.import_default_modules();"


def test_a_worker_loads_nothing_that_it_never_uses() -> None:
    """Each costs every start of a site processor time, and memory as long as it runs."""
    code = (
        f"import sys; {LOAD} import workers.p2p.bootstep;"
        "unused = {'trio', 'libp2p', 'psycopg', 'unittest', 'django.test', 'rich'};"
        "print(sorted(unused & set(sys.modules)))"
    )
    environment = os.environ | {"DMS_PROCESS": "worker"}
    done = subprocess.run(
        [sys.executable, "-c", code],
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.stdout == "[]\n", done.stderr


def test_everything_is_done_once_at_start_and_then_in_its_turn() -> None:
    app = Celery("t", broker="memory://", set_as_current=False)
    done: dict[str, int] = {"often": 0, "rarely": 0, "slow": 0}
    thrice, free = threading.Event(), threading.Event()
    slow_begun, rarely_done = threading.Event(), threading.Event()

    @app.task(name="x.often")
    def often() -> None:
        done["often"] += 1
        if done["often"] >= 3 and slow_begun.is_set() and rarely_done.is_set():
            thrice.set()
        raise RuntimeError("the next turn comes all the same")

    @app.task(name="x.rarely")
    def rarely() -> None:
        done["rarely"] += 1
        rarely_done.set()

    @app.task(name="x.slow")
    def slow() -> None:
        done["slow"] += 1
        slow_begun.set()
        free.wait(30)

    app.conf.beat_schedule = {
        "often": {"task": "x.often", "schedule": 0.01, "options": {"queue": "celery"}},
        "rarely": {"task": "x.rarely", "schedule": 3600.0, "options": {"queue": "celery"}},
        "slow": {"task": "x.slow", "schedule": 0.01, "options": {"queue": "celery"}},
    }
    worker = SimpleNamespace(app=app)
    step = Periodic(worker)
    step.start(worker)
    READY.set()
    try:
        assert thrice.wait(30)
        # Its turns are left out while the first one is still at it.
        assert done["rarely"] == done["slow"] == 1
    finally:
        step.stop(worker)
        free.set()


@pytest.fixture
def alone() -> Iterator[None]:
    """What a worker would do for itself is forgotten afterwards."""
    yield
    HERE.clear()


@pytest.mark.usefixtures("alone")
@pytest.mark.django_db(transaction=True)
def test_what_a_worker_wants_of_itself_needs_no_broker() -> None:
    app = Celery("t", broker="memory://", set_as_current=False)
    done: list[tuple[str, ...]] = []
    begun, free, twice = threading.Event(), threading.Event(), threading.Event()

    @app.task(name="x.do")
    def do(what: list[str]) -> None:
        done.append((*what, request_id()))
        begun.set()
        free.wait(30)
        if len(done) == 2:
            twice.set()

    app.amqp.queues.select("mine")
    HERE[:] = [Woken(app)]
    (own,) = HERE
    assert not own("x.do", (["a"],), "another's")
    assert not own("x.unknown", ("a",), "mine")
    with bind(request="r1"):
        wake("x.do", ["a"], queue="mine")
    assert begun.wait(30)
    # However often it is asked for meanwhile, it is done once more.
    for _ in range(5):
        wake("x.do", ["a"], queue="mine")
    free.set()
    assert twice.wait(30)
    wake("x.do", ["b"], queue="another's")
    assert done == [("a", "r1"), ("a", "")]


@pytest.mark.sqlite
def test_a_thread_keeps_its_connection_to_a_file_from_task_to_task() -> None:
    """Celery would open a new one for each task."""
    code = (
        f"{LOAD} from celery.fixups.django import DjangoWorkerFixup;"
        "from django.db import connection; connection.ensure_connection();"
        "first = connection.connection; DjangoWorkerFixup(app).close_database();"
        "connection.ensure_connection(); print(connection.connection is first)"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=120, check=False
    )
    assert done.stdout == "True\n", done.stderr
