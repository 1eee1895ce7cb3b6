"""The worker's own threads: nothing is done twice at once, one fault takes nobody along, and the limit holds."""

from __future__ import annotations

import threading
from functools import partial

import pytest

from tests.support.services import wait_for
from workers.runtime.threads import Later, ThreadPool

pytestmark = pytest.mark.django_db

WAIT_S = 10


def test_what_is_in_hand_is_not_taken_again() -> None:
    hands, gate, begun = ThreadPool("test", limit=4, idle_s=0.01), threading.Event(), threading.Event()
    done: list[str] = []

    def slow() -> None:
        begun.set()
        gate.wait(WAIT_S)
        done.append("slow")

    assert hands.take("a", slow)
    assert begun.wait(WAIT_S)
    assert not hands.take("a", slow)
    assert hands.take("b", lambda: done.append("quick"))
    wait_for(lambda: done == ["quick"], what="the quick one passing the slow one")
    gate.set()
    wait_for(lambda: done == ["quick", "slow"], what="the slow one")
    wait_for(lambda: hands.take("a", lambda: done.append("again")), what="the key being free again")
    wait_for(lambda: done[-1] == "again", what="the second turn")


def test_a_fault_is_logged_and_the_next_work_is_done(caplog: pytest.LogCaptureFixture) -> None:
    hands, done = ThreadPool("test", limit=1), threading.Event()
    hands.take("bad", lambda: 1 / 0)
    hands.take("good", done.set)
    assert done.wait(WAIT_S)
    assert "ZeroDivisionError" in caplog.text


def test_never_more_than_the_limit_and_everything_is_done() -> None:
    hands, lock, gate = ThreadPool("limited", limit=3, idle_s=0.01), threading.Lock(), threading.Event()
    busy, most, done = 0, 0, 0

    def work() -> None:
        nonlocal busy, most, done
        with lock:
            busy += 1
            most = max(most, busy)
        gate.wait(WAIT_S)
        with lock:
            busy -= 1
            done += 1

    for number in range(20):
        assert hands.take(number, work)
    wait_for(lambda: busy == 3, what="three at work")
    gate.set()
    wait_for(lambda: done == 20, what="all work")
    assert most == 3
    wait_for(
        lambda: not [t for t in threading.enumerate() if t.name.startswith("limited-")], what="their end"
    )


def test_hanging_work_of_one_holder_leaves_threads_for_another() -> None:
    hands, gate = ThreadPool("parts", limit=4, idle_s=0.01), threading.Event()
    begun: list[int] = []
    other = threading.Event()

    def hang(number: int) -> None:
        begun.append(number)
        gate.wait(WAIT_S)

    for number in range(10):
        hands.take(number, partial(hang, number), ("alice",))
    wait_for(lambda: len(begun) == 2, what="her half of the threads")
    hands.take("other", other.set, ("bob",))
    assert other.wait(WAIT_S)
    assert sorted(begun) == [0, 1]
    gate.set()
    wait_for(lambda: len(begun) == 10 and hands.at_rest, what="the rest of her work")


def test_a_machine_without_threads_refuses_and_is_asked_again(monkeypatch: pytest.MonkeyPatch) -> None:
    hands, done = ThreadPool("test", limit=1), threading.Event()

    def none_left(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patched:
        patched.setattr(threading.Thread, "start", none_left)
        assert not hands.take("a", done.set)
    assert hands.take("a", done.set)
    assert done.wait(WAIT_S)


def test_later_work_comes_in_the_order_of_its_time_and_survives_a_fault() -> None:
    later, done = Later("test"), []
    later.take(0.3, lambda: done.append("last"))
    later.take(0.0, lambda: 1 / 0)
    later.take(0.1, lambda: done.append("first"))
    wait_for(lambda: done == ["first", "last"], what="both, the sooner one first")
