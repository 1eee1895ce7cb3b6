"""Slow tasks take only their part of the pool. Here each message becomes a thread that applies its task."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import pytest
from celery import Celery
from hypothesis import given
from hypothesis import strategies as st

from node import wake
from node.logger.rules.context import bind_log_ids, get_request_id
from tests.support.services import wait_for
from workers.runtime import pool, tracing
from workers.runtime.pool import SPARE_THREADS, Lane, LanePool, TaskCall, send_once

__all__ = ["tracing"]  # its signals carry the id of a request into a task
SLOW, URGENT, OTHER = Lane("slow", 4), Lane("urgent", 4, urgent=True), Lane("other", 64)
QUEUE = "pool-test"


@dataclass
class Worker:
    begun: list[tuple[str, str]] = field(default_factory=list)
    ended: list[str] = field(default_factory=list)
    turned_away: list[str] = field(default_factory=list)
    free: threading.Event = field(default_factory=threading.Event)

    def names(self) -> list[str]:
        return [name for name, _ in self.begun]


@pytest.fixture
def worker(monkeypatch: pytest.MonkeyPatch, transactional_db: None) -> Iterator[Worker]:
    """`hang` waits until it is freed; the first letter of its argument is the holder. `short` ends at once."""
    app = Celery("t", broker="memory://", set_as_current=False, fixups=[])
    monkeypatch.setattr(wake, "current_app", app)
    monkeypatch.setattr(pool, "POOL", LanePool(16))
    made = Worker()

    @SLOW(lambda name: (name[0],))
    def slow(name: str) -> None:
        made.begun.append((name, get_request_id()))
        made.free.wait(60)
        made.ended.append(name)

    @app.task(name="hang", shared=False)
    def hang(name: str) -> None:
        slow(name)
        if not made.free.is_set():
            made.turned_away.append(name)

    @app.task(name="short", shared=False)
    def short(name: str) -> None:
        made.ended.append(name)

    with ThreadPoolExecutor(16) as threads:

        def deliver(task, args, queue, headers, **_):
            threads.submit(app.tasks[task].apply, args, routing_key=queue, headers=headers)

        monkeypatch.setattr(app, "send_task", deliver)
        yield made
        made.free.set()


def test_fifty_hanging_tasks_delay_no_other_task_and_all_run_eventually(worker: Worker) -> None:
    for number in range(50):
        wake.enqueue_now("hang", f"a{number}", queue=QUEUE)
    wait_for(lambda: len(worker.turned_away) == 48, what="all but her half of the part to be turned away")
    wake.enqueue_now("hang", "b", queue=QUEUE)
    wake.enqueue_now("short", "stop", queue=QUEUE)
    wait_for(lambda: worker.ended == ["stop"] and "b" in worker.names(), what="the work of the others")
    worker.free.set()
    wait_for(lambda: len(worker.ended) == 52, what="the waiting tasks")
    assert sorted(worker.names()) == sorted(["b", *(f"a{number}" for number in range(50))])


def test_duplicate_calls_during_a_run_collapse_into_one_rerun_with_the_request_id(worker: Worker) -> None:
    with bind_log_ids(request="r1"):
        wake.enqueue_now("hang", "a", queue=QUEUE)
    wait_for(lambda: worker.begun, what="the first run")
    with bind_log_ids(request="r2"):
        for _ in range(5):
            wake.enqueue_now("hang", "a", queue=QUEUE)
    wait_for(lambda: len(worker.turned_away) == 5, what="the repetitions")
    worker.free.set()
    wait_for(lambda: len(worker.ended) == 2 and not pool.POOL.has_call("hang", "a"), what="the second run")
    assert worker.begun == [("a", "r1"), ("a", "r2")]


def test_sweep_does_not_resend_tasks_that_the_worker_already_holds(worker: Worker) -> None:
    for name in ("a1", "a2", "a3"):
        wake.enqueue_now("hang", name, queue=QUEUE)
    wait_for(lambda: len(worker.begun) == 2 and worker.turned_away, what="two to run and one to wait")
    for name in ("a1", "a2", "a3", "a4"):
        send_once("hang", name, queue=QUEUE)
    wait_for(lambda: "a4" in worker.turned_away, what="the new one")
    assert len(worker.turned_away) == 2


def test_deferred_task_is_resent_even_if_another_worker_took_earlier_calls(worker: Worker) -> None:
    calls = [TaskCall("hang", (f"a{number}",), QUEUE, SLOW, ("a",)) for number in range(8)]
    running = [one for one in calls if pool.POOL.try_enter(one)]
    elsewhere = [sent for one in running for sent in pool.POOL.leave(one)]
    left = [one.args[0] for one in calls if one not in running + elsewhere]
    assert left
    worker.free.set()
    wake.current_app.tasks["short"].apply(["sweep"], headers={"celery_beat_task": True})
    wait_for(lambda: sorted(worker.ended) == [*left, "sweep"], what="the calls that waited", timeout_s=10)


def call(kind: Lane, name: object, holder: str = "") -> TaskCall:
    return TaskCall(kind.name, (name,), QUEUE, kind, (holder,) if holder else ())


@pytest.mark.parametrize("size", [2, 3, 4, 8, 16, 160])
def test_stop_task_gets_a_thread_however_many_other_tasks_hang(size: int) -> None:
    threads = LanePool(size)
    kinds = [Lane(f"kind {number}", 64) for number in range(12)]
    running = sum(threads.try_enter(call(kind, number)) for kind in kinds for number in range(200))
    assert 1 <= running <= max(1, size - SPARE_THREADS)
    assert threads.try_enter(call(URGENT, "stop"))


@pytest.mark.parametrize("size", [4, 5, 8, 160])
def test_second_owner_gets_a_thread_even_in_a_small_pool(size: int) -> None:
    threads = LanePool(size)
    for number in range(200):
        threads.try_enter(call(OTHER, number, "a"))
    assert threads.try_enter(call(OTHER, "second", "b"))
    assert threads.try_enter(call(URGENT, "stop", "a"))


CALLS = st.builds(
    call, st.sampled_from([SLOW, URGENT, OTHER]), st.integers(0, 30), st.sampled_from(["", "a", "b"])
)


@given(st.integers(1, 20), st.lists(CALLS, max_size=60, unique_by=lambda one: one.key), st.randoms())
def test_every_call_runs_once_within_the_pool_and_per_kind_limits(size, calls, chance) -> None:
    threads, broker, running, done = LanePool(size), list(calls), [], []
    while broker or running:
        if broker and (not running or chance.random() < 0.6):
            if threads.try_enter(one := broker.pop(0)):
                running.append(one)
        else:
            done.append(running.pop(chance.randrange(len(running))))
            broker += threads.leave(done[-1])
        assert len(running) <= size
        assert all(threads.count_running(kind) <= kind.limit for kind in (SLOW, URGENT, OTHER))
    assert sorted(one.key for one in done) == sorted(one.key for one in calls)
