"""Connections to a silent site wait for each other, and leave the threads to other connections."""

import asyncio
import threading
import uuid

import pytest

from deployments.models import Allocation
from deployments.worker_interfaces import OpenFailedError
from workers.addresses import source
from workers.addresses.threads import run_in_connection_thread

pytestmark = pytest.mark.django_db


async def test_unresponsive_site_occupies_only_one_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    go_on = threading.Event()

    def silent(allocation: Allocation, port: int, host) -> source.PortTicket:
        go_on.wait(30)
        raise OpenFailedError("unreachable", "it is silent")

    monkeypatch.setattr(source, "_request_ticket", silent)
    there = Allocation(pk="there", node_id=uuid.uuid4())
    waiting = [source.connect_at_site(there, port, "", asyncio.Protocol) for port in range(20)]
    tried = asyncio.gather(*waiting, return_exceptions=True)
    try:
        for _ in range(3):
            assert await asyncio.wait_for(run_in_connection_thread(lambda: "another connection"), 5)
    finally:
        go_on.set()
    assert all(isinstance(one, OpenFailedError) for one in await tried)
