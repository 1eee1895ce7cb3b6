"""The site's one libp2p host: a row says which process holds it, and another takes it when that one has died."""

import threading
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime, timedelta

import pytest
from django.db import OperationalError
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from node.models import NetworkHost
from node.peers.services import host
from node.peers.services.host import (
    LEASE,
    acquire_p2p_host_lease,
    record_p2p_host_state,
    release_p2p_host_lease,
)

pytest.importorskip("trio")
from workers.p2p import host_runner

pytestmark = pytest.mark.django_db(transaction=True)


class Worker(host_runner.HostRunner):
    """A network worker whose loop does nothing but run."""

    def __init__(self, holder: str) -> None:
        super().__init__("127.0.0.1", threading.Event())
        self._thread = threading.Thread(target=self.run)
        self.holder = holder
        self.runs, self.looked = threading.Event(), threading.Event()

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stop.set()
        self._thread.join()

    def _run_once(self) -> str:
        self.runs.set()
        self._stop.wait()
        return ""

    def _try_take_lease(self, *, running: bool) -> bool:
        try:
            return super()._try_take_lease(running=running)
        finally:
            self.looked.set()


@pytest.fixture
def second(monkeypatch: pytest.MonkeyPatch) -> Iterator[Worker]:
    monkeypatch.setattr(host_runner, "NUMBERS", replace(NUMBERS, p2p_beat_s=0.05))
    worker = Worker("second")
    yield worker
    worker.stop()


def test_host_lease_has_one_holder_until_it_is_released() -> None:
    now = timezone.now()
    assert acquire_p2p_host_lease("first", now)
    assert acquire_p2p_host_lease("first", now + 2 * LEASE)
    assert not acquire_p2p_host_lease("second", now + 2 * LEASE)
    record_p2p_host_state("second", NetworkHost.State.FAILED, "not its business")
    assert NetworkHost.objects.get().detail == ""
    release_p2p_host_lease("second")
    assert not acquire_p2p_host_lease("second", now + 2 * LEASE)
    release_p2p_host_lease("first")
    assert acquire_p2p_host_lease("second", now + 2 * LEASE)


def test_expired_host_lease_passes_to_another_process() -> None:
    now = timezone.now()
    assert acquire_p2p_host_lease("first", now)
    assert not acquire_p2p_host_lease("second", now + LEASE)
    later = now + LEASE + timedelta(milliseconds=1)
    assert acquire_p2p_host_lease("second", later)
    assert not acquire_p2p_host_lease("first", later)


def test_waiting_worker_starts_the_host_when_the_lease_holder_dies(second: Worker) -> None:
    assert acquire_p2p_host_lease("first", timezone.now() + timedelta(hours=1))
    second.start()
    assert second.looked.wait(20)
    assert not second.runs.is_set()
    NetworkHost.objects.update(beat_at=timezone.now() - 2 * LEASE)
    assert second.runs.wait(20)
    assert NetworkHost.objects.get().holder == "second"


def test_database_outage_neither_starts_nor_stops_a_host(
    second: Worker, monkeypatch: pytest.MonkeyPatch
) -> None:
    def away(holder: str, now: datetime) -> bool:
        raise OperationalError("no connection")

    monkeypatch.setattr(host, "acquire_p2p_host_lease", away)
    second.start()
    assert second.looked.wait(20)
    second.stop()
    assert not second.runs.is_set()
    assert second._try_take_lease(running=True)
