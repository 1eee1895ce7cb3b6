"""Limits that processes count together. Two objects of one name stand for two processes."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from unittest.mock import patch

import pytest
from django.core.cache import cache

from capabilities.config.numbers import NUMBERS
from capabilities.limits import supplies
from capabilities.limits.buckets import SharedBuckets
from capabilities.limits.locks import hold_cache_lock
from capabilities.limits.supplies import SharedSupply
from capabilities.rules.refusal import Refusal
from capabilities.rules.supplies import Holder
from tests.support.services import wait_for

ALICE = ("alice",)


def process() -> SharedSupply:
    return SharedSupply("followed logs", "log_followers_max", "too_many", "close one")


@pytest.fixture(autouse=True)
def two_in_all(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(NUMBERS.__dict__, "log_followers_max", 2)


def has_room(supply: SharedSupply, holder: Holder = ALICE) -> bool:
    with suppress(Refusal), supply.hold_slot(holder):
        return True
    return False


def test_refusal_names_the_users_share_and_the_setting() -> None:
    with process().hold_slot(ALICE), pytest.raises(Refusal) as refused:
        process().acquire(ALICE)
    assert "you have 1, and your part is 1. The site has 2 (DMS_LOG_FOLLOWERS_MAX)" in refused.value.detail
    assert (refused.value.status, refused.value.hint) == (429, "close one")


def test_shares_across_processes_match_those_of_a_single_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(NUMBERS.__dict__, "log_followers_max", 64)
    processes, counts = [process(), process(), process()], []
    with ExitStack() as stack:
        for holder in [("site", 1), ("site", 2), ("site", 3), ALICE]:
            counts.append(0)
            with suppress(Refusal):
                while True:
                    stack.enter_context(processes[counts[-1] % 3].hold_slot(holder))
                    counts[-1] += 1
    assert counts == [16, 8, 4, 18]


def test_concurrent_acquirers_get_exactly_the_allowed_share(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(NUMBERS.__dict__, "log_followers_max", 20)
    with ThreadPoolExecutor(30) as pool:
        takes = [pool.submit(supply.acquire, ALICE) for supply in [process(), process(), process()] * 10]
    assert len([take.result()() for take in takes if take.exception() is None]) == 10


def test_releasing_twice_frees_only_one_slot() -> None:
    supply = process()
    release = supply.acquire(ALICE)
    release()
    with supply.hold_slot(ALICE):
        release()
        assert not has_room(supply)


def test_waiter_gets_the_slot_that_another_process_releases() -> None:
    with ThreadPoolExecutor(1) as pool:
        with process().hold_slot(ALICE):
            waiting = pool.submit(process().acquire, ALICE, 30)
        waiting.result(10)()


def test_held_slots_count_again_after_the_cache_was_wiped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(NUMBERS.__dict__, "supply_lease_s", 1.0)
    with process().hold_slot(ALICE):
        cache.clear()
        wait_for(lambda: cache.get(process()._build_cache_key(ALICE)), what="the renewal")
        assert not has_room(process())


def test_just_released_slot_is_reused_without_the_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supplies, "LINGER_S", 5.0)
    supply = process()
    assert has_room(supply)
    with patch.object(supplies, "hold_cache_lock", side_effect=AssertionError):
        assert has_room(supply)
    assert not has_room(process())


def test_background_thread_ends_with_the_last_lease() -> None:
    before = set(threading.enumerate())
    with process().hold_slot(ALICE):
        (thread,) = [one for one in set(threading.enumerate()) - before if one.name == "supply-lease"]
    thread.join(10)
    assert not thread.is_alive()


async def test_async_acquire_does_not_block_the_loop_and_cancelling_holds_nothing() -> None:
    supply = process()
    with hold_cache_lock(supply.setting):
        taking = asyncio.create_task(supply.aacquire(ALICE))
        await asyncio.sleep(0)
        taking.cancel()
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)
    assert taking.cancelled()
    assert supply.used == 0


def test_processes_spend_from_one_bucket() -> None:
    now = [100.0]
    first, second = (SharedBuckets("test", 0.5, 2, lambda: now[0]) for _ in range(2))
    assert [first.spend("a"), second.spend("a"), first.spend("a"), second.spend("b")] == [0.0, 0.0, 2.0, 0.0]
    assert (second.spend("a", needs=1), second.estimate_remaining("a")) == (None, -1)
    now[0] += 4
    assert second.spend("a", needs=1) == 0.0


def test_clock_set_back_does_not_keep_a_bucket_empty() -> None:
    now = [10_000.0]
    buckets = SharedBuckets("test", 1, 1, lambda: now[0])
    buckets.spend()
    now[0] -= 3_600
    assert buckets.spend(needs=1) == 0.0


def test_the_cache_drops_a_bucket_that_is_full_again() -> None:
    SharedBuckets("test", 20, 1_000).spend("a")
    assert cache.has_key("bucket:test:a")
    wait_for(lambda: not cache.has_key("bucket:test:a"), what="the end of the key")
