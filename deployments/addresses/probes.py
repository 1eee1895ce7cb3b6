"""Finds out which ports of running allocations speak HTTP, so that pages offer to open them.

A probe asks each port that the image or the ensemble names, once for each attempt. While the port gives no answer, the
probe asks again for some minutes. After that, the next request for the page starts a new probe. All probes run in one
event loop of a thread of their own. A page shows what is known, and changes when there is more.
"""

import asyncio
import threading
from collections.abc import Iterable
from contextlib import closing, suppress

from django.core.cache import cache

from capabilities.config.numbers import NUMBERS
from capabilities.connections import close_database_connection
from capabilities.rules.backoff import compute_backoff_s
from capabilities.rules.times import DAY_S
from deployments.ensemble.model import AllocationType
from deployments.formats.answers import NEVER_HTTP
from deployments.models import Allocation
from deployments.worker_interfaces import WORKER_INTERFACES, OpenFailedError
from node.pages.live import publish_live_update

PROBE_REQUEST = b"HEAD / HTTP/1.1\r\nHost: localhost\r\nUser-Agent: dms-probe\r\nConnection: close\r\n\r\n"
HTTP_PREFIX = b"HTTP/"
# Reasons for a failed connection that say nothing about the port: a service may still start, a site may come back.
TRANSIENT = frozenset(("port_closed", "only_loopback", "no_answer", "unreachable", "node_away"))
RESULT_TTL_S = 7 * DAY_S
# One process asks a port. If it is killed, another may begin after so long.
ASKING, ASKING_S = "asking", 30


class HttpProbeProtocol(asyncio.Protocol):
    """Sends the question, and keeps the beginning of the answer."""

    def __init__(self) -> None:
        self.begins: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._data = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        transport.write(PROBE_REQUEST)  # type: ignore[attr-defined]

    def data_received(self, data: bytes) -> None:
        self._data += data
        if len(self._data) >= len(HTTP_PREFIX):
            self._finish()

    def connection_lost(self, exc: Exception | None) -> None:
        self._finish()

    def _finish(self) -> None:
        if not self.begins.done():
            self.begins.set_result(self._data)
        self._transport.close()


class HttpPortProber:
    """The loop in which this process probes. The results are in the cache, so that all processes show the same."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None

    def list_http_ports(
        self, allocations: Iterable[Allocation], *, asleep: bool = False
    ) -> dict[str, list[int]]:
        """Return the ports of each running allocation that are known to speak HTTP, and begin to ask the others.

        Nobody can ask allocations that are `asleep`, so all their ports count that may speak it.
        """
        rows = [
            row
            for row in allocations
            if (asleep or row.status == Allocation.Status.RUNNING) and row.type == AllocationType.SERVICE
        ]
        ports = {
            f"probe:{row.pk}:{row.execution_id}:{port}": (row, port)
            for row in rows
            for port in map(int, row.exposed.split())
            if port not in NEVER_HTTP
        }
        cached = cache.get_many(ports) if ports else {}
        http_ports: dict[str, list[int]] = {row.pk: [] for row in rows}
        for key, (row, port) in ports.items():
            if asleep or cached.get(key) is True:
                http_ports[row.pk].append(port)
            elif key not in cached and cache.add(key, ASKING, ASKING_S):
                asyncio.run_coroutine_threadsafe(_probe_port(key, row, port), self._ensure_loop())
        return http_ports

    def _ensure_loop(self) -> asyncio.AbstractEventLoop:
        with self._lock:
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                threading.Thread(target=self._loop.run_forever, name="port-probes", daemon=True).start()
            return self._loop


async def _probe_port(key: str, row: Allocation, port: int) -> None:
    retries = 0
    try:
        async with asyncio.timeout(NUMBERS.probe_s):
            while (speaks := await _speaks_http(row.pk, port)) is None:
                await asyncio.to_thread(cache.touch, key, ASKING_S)
                await asyncio.sleep(compute_backoff_s(retries, first_s=0.5, max_s=10.0))
                retries += 1
    except TimeoutError:
        await asyncio.to_thread(cache.delete, key)
        return
    await asyncio.to_thread(cache.set, key, speaks, RESULT_TTL_S)
    if speaks:
        await asyncio.to_thread(_announce, row)


def _announce(row: Allocation) -> None:
    publish_live_update(f"deployment.{row.deployment_id}", f"identity.{row.owner_id}", f"node.{row.node_id}")
    close_database_connection()


async def _speaks_http(allocation: str, port: int) -> bool | None:
    """Say whether the port speaks HTTP; None if it gave no answer. Many servers listen while they still load."""
    if WORKER_INTERFACES.connections is None:
        return False
    try:
        transport, protocol = await WORKER_INTERFACES.connections.open(allocation, port, HttpProbeProtocol)
    except OpenFailedError as error:
        return None if error.code in TRANSIENT else False
    assert isinstance(protocol, HttpProbeProtocol)
    with closing(transport), suppress(TimeoutError):
        async with asyncio.timeout(NUMBERS.probe_answer_s):
            return (await protocol.begins).startswith(HTTP_PREFIX)
    return None


PROBES = HttpPortProber()
