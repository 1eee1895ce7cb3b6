"""The mailbox holds so much and no more, and loses nothing of it."""

import threading
from functools import partial

import pytest

from capabilities.rules.refusal import Refusal
from node.actors.rules.limits import Mailbox

WAIT_S = 10


def test_queued_work_runs_and_returns_its_result():
    box = Mailbox(200, 4)
    futures = [box.put(partial(pow, n, 2)) for n in range(100)]
    assert [future.result(WAIT_S) for future in futures] == [n * n for n in range(100)]
    box.stop()


def test_a_full_mailbox_refuses_and_recovers():
    box = Mailbox(2, 1)
    begun, go_on = threading.Event(), threading.Event()

    def busy():
        begun.set()
        assert go_on.wait(WAIT_S)

    running = box.put(busy)
    assert begun.wait(WAIT_S)
    waiting = [box.put(lambda: "handled") for _ in range(2)]
    with pytest.raises(Refusal, match="2 of their messages wait") as caught:
        box.put(lambda: "too many")
    assert caught.value.code == "mailbox_full"
    assert caught.value.status == 503
    go_on.set()
    running.result(WAIT_S)
    assert [future.result(WAIT_S) for future in waiting] == ["handled", "handled"]
    assert box.put(lambda: "again").result(WAIT_S) == "again"
    box.stop()


def test_error_reaches_the_caller_and_the_thread_survives():
    ended = []
    box = Mailbox(2, 1, after=lambda: ended.append(1))
    with pytest.raises(ZeroDivisionError):
        box.put(lambda: 1 / 0).result(WAIT_S)
    assert box.put(lambda: "alive").result(WAIT_S) == "alive"
    assert len(ended) == 2
    box.stop()


def test_cancelled_message_is_not_handled():
    box = Mailbox(3, 1)
    begun, go_on, handled = threading.Event(), threading.Event(), []

    def busy():
        begun.set()
        assert go_on.wait(WAIT_S)

    box.put(busy)
    assert begun.wait(WAIT_S)
    given_up = box.put(lambda: handled.append("given up"))
    last = box.put(lambda: handled.append("last"))
    assert given_up.cancel()
    go_on.set()
    last.result(WAIT_S)
    box.stop()
    assert handled == ["last"]


def test_stopped_mailbox_finishes_queued_work_and_refuses_more():
    closed = []
    box = Mailbox(50, 3, closing=lambda: closed.append(1))
    futures = [box.put(lambda: "done") for _ in range(20)]
    box.stop()
    assert all(future.result(0) == "done" for future in futures)
    assert closed
    with pytest.raises(Refusal, match="stopping"):
        box.put(lambda: None)


@pytest.mark.parametrize(("depth", "workers"), [(0, 1), (1, 0)])
def test_depth_and_worker_count_must_be_positive(depth, workers):
    with pytest.raises(ValueError, match="positive"):
        Mailbox(depth, workers)


def test_one_sender_cannot_fill_the_mailbox() -> None:
    mailbox, begun, go_on = Mailbox(4, 1), threading.Event(), threading.Event()
    mailbox.put(lambda: (begun.set(), go_on.wait(10)))
    assert begun.wait(10)
    for _ in range(2):
        mailbox.put(lambda: None, ("flooder",))
    with pytest.raises(Refusal, match="DMS_MAILBOX_DEPTH"):
        mailbox.put(lambda: None, ("flooder",))
    other = mailbox.put(lambda: "handled", ("other",))
    go_on.set()
    assert other.result(10) == "handled"
    assert mailbox.put(lambda: "again", ("flooder",)).result(10) == "again"
    mailbox.stop()


def test_idle_thread_closes_its_connections_and_keeps_running(monkeypatch):
    monkeypatch.setattr("node.actors.rules.limits.IDLE_S", 0.01)
    closed = threading.Event()
    box = Mailbox(4, 1, closing=closed.set)
    box.put(dict).result(10)
    assert closed.wait(10)
    assert box.put(lambda: 1).result(10) == 1
    box.stop()
