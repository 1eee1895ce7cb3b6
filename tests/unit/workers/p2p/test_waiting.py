"""What waits to be taken in or done: by topic, revocations first; what many ask for, once."""

import threading
import time

import pytest

pytest.importorskip("libp2p")

import trio
from hypothesis import given
from hypothesis import strategies as st

from node.p2p.admission import DEPLOYMENT, HELLO, REVOCATION, STATUS
from tests.support.services import PATIENCE_S, wait_for
from workers.p2p.loop.gossip import TopicQueues
from workers.p2p.site import PacedCall


def taken(waiting: TopicQueues, count: int) -> list[tuple[bytes, str]]:
    async def all_of_them() -> list[tuple[bytes, str]]:
        with trio.fail_after(PATIENCE_S):
            return [await waiting.take() for _ in range(count)]

    return trio.run(all_of_them)


def test_flood_on_one_topic_evicts_no_message_of_another():
    waiting = TopicQueues(max_length=3)
    assert waiting.put(HELLO, b"hello", "a")
    kept = [waiting.put(DEPLOYMENT, bytes([number]), "flooder") for number in range(10)]
    assert kept == [True] * 3 + [False] * 7
    assert waiting.put(REVOCATION, b"revoked", "b")
    found = taken(waiting, 5)
    assert found[0] == (b"revoked", "b")
    assert (b"hello", "a") in found
    assert [data for data, peer in found if peer == "flooder"] == [b"\x07", b"\x08", b"\x09"]


@given(st.lists(st.sampled_from([HELLO, DEPLOYMENT, STATUS, REVOCATION]), max_size=40))
def test_topics_take_turns_and_nothing_is_lost_below_the_bound(topics):
    waiting = TopicQueues(max_length=40)
    for number, topic in enumerate(topics):
        assert waiting.put(topic, bytes([number]), topic)
    found = taken(waiting, len(topics))
    assert sorted(found) == sorted((bytes([number]), topic) for number, topic in enumerate(topics))
    for topic in set(topics):
        own = [data for data, peer in found if peer == topic]
        assert own == sorted(own)
    urgent = topics.count(REVOCATION)
    assert [peer for _, peer in found[:urgent]] == [REVOCATION] * urgent


def test_concurrent_requests_run_once_immediately_and_once_more_later():
    done: list[float] = []
    begun, goes_on = threading.Event(), threading.Event()

    def work() -> None:
        done.append(time.monotonic())
        begun.set()
        goes_on.wait(20)

    soon = PacedCall(work, pause_s=0.3)
    asked = time.monotonic()
    soon.schedule()
    assert begun.wait(20)
    for _ in range(50):
        soon.schedule()
    goes_on.set()
    wait_for(lambda: len(done) == 2, timeout_s=20)
    # The pause is from when it was due: a busy machine may have begun later.
    assert done[1] - asked >= 0.29
    soon.schedule()
    wait_for(lambda: len(done) == 3, timeout_s=20)
