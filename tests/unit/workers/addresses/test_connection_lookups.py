"""Connections to one allocation that open together share the look-up of its address. The look-up is played."""

import asyncio
import threading

import pytest

from workers.addresses import source

pytestmark = pytest.mark.django_db(transaction=True)


class Lookups:
    def __init__(self) -> None:
        self.asked: list[str] = []
        self.may_end = threading.Event()

    def way(self, allocation_id: str):
        self.asked.append(allocation_id)
        assert self.may_end.wait(60)

        async def connect(port, host, factory):
            return allocation_id, port

        return connect

    def open(self, allocation_id: str, port: int) -> asyncio.Task:
        return asyncio.create_task(source.AllocationConnections().open(allocation_id, port, asyncio.Protocol))


@pytest.fixture
def lookups(monkeypatch: pytest.MonkeyPatch) -> Lookups:
    made = Lookups()
    monkeypatch.setattr(source, "_resolve_connector", made.way)
    return made


async def test_connections_that_open_together_share_a_lookup_and_later_ones_do_not(lookups: Lookups) -> None:
    wanted = [("web", 80), ("web", 81), ("db", 5432)]
    lookups.may_end.set()
    assert await asyncio.gather(*(lookups.open(*one) for one in wanted)) == wanted
    assert sorted(lookups.asked) == ["db", "web"]
    await lookups.open("web", 80)
    assert lookups.asked[2:] == ["web"]


async def test_a_visitor_who_leaves_does_not_end_the_lookup_of_the_others(lookups: Lookups) -> None:
    leaving, staying = lookups.open("web", 80), lookups.open("web", 81)
    await asyncio.sleep(0)
    leaving.cancel()
    await asyncio.wait([leaving])
    lookups.may_end.set()
    assert await staying == ("web", 81)
