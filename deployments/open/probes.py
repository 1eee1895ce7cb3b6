"""Finds out which ports of running allocations speak HTTP, so that pages offer to open them.

A probe asks each port that the image or the ensemble names, once for each attempt. While the port gives no answer, the
probe asks again for some minutes. After that, the next request for the page starts a new probe. All probes run in one
event loop of a thread of their own. A page shows what is known, and changes when there is more.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterable
from contextlib import closing, suppress

from capabilities.rules.numbers import NUMBERS
from deployments.models import Allocation
from deployments.outside import OUTSIDE, Unopened
from node.pages.live import changed

# Servers of other protocols write an error about a request in HTTP, or even a warning about an attack.
NEVER_HTTP = frozenset((22, 25, 53, 443, 1433, 1883, 3306, 5432, 5672, 6379, 8443, 9092, 9042, 11211, 27017))
ASK = b"HEAD / HTTP/1.1\r\nHost: localhost\r\nUser-Agent: dms-probe\r\nConnection: close\r\n\r\n"
SAYS = b"HTTP/"
# Reasons for a failed connection that say nothing about the port: a service may still start, a site may come back.
TRANSIENT = frozenset(("port_closed", "no_answer", "unreachable", "node_away"))
KNOWN_MAX = 10_000
# Allocation, attempt and port.
Key = tuple[str, str, int]


class Answer(asyncio.Protocol):
    """Sends the question, and keeps the beginning of the answer."""

    def __init__(self) -> None:
        self.begins: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._data = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        transport.write(ASK)  # type: ignore[attr-defined]

    def data_received(self, data: bytes) -> None:
        self._data += data
        if len(self._data) >= len(SAYS):
            self._finish()

    def connection_lost(self, exc: Exception | None) -> None:
        self._finish()

    def _finish(self) -> None:
        if not self.begins.done():
            self.begins.set_result(self._data)
        self._transport.close()


class Probes:
    """The results of this process, and the loop that gets them."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._known: dict[Key, bool] = {}
        self._asking: set[Key] = set()
        self._loop: asyncio.AbstractEventLoop | None = None

    def http_ports(self, allocations: Iterable[Allocation]) -> dict[str, list[int]]:
        """Return the ports of each running allocation that are known to speak HTTP, and begin to ask the others."""
        found: dict[str, list[int]] = {}
        for row in allocations:
            if row.status != Allocation.Status.RUNNING or row.type != "service":
                continue
            ports = [int(port) for port in row.exposed.split()]
            found[row.pk] = [port for port in ports if self._look((row.pk, row.execution_id, port), row)]
        return found

    def _look(self, key: Key, row: Allocation) -> bool:
        with self._lock:
            if key[2] in NEVER_HTTP or key in self._known or key in self._asking:
                return self._known.get(key, False)
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                threading.Thread(target=self._loop.run_forever, name="port-probes", daemon=True).start()
            self._asking.add(key)
            asyncio.run_coroutine_threadsafe(self._ask(key, row.deployment_id), self._loop)
        return False

    async def _ask(self, key: Key, deployment: str) -> None:
        speaks: bool | None = None
        pause_s = 0.5
        try:
            async with asyncio.timeout(NUMBERS.probe_s):
                while (speaks := await _speaks_http(key[0], key[2])) is None:
                    await asyncio.sleep(pause_s)
                    pause_s = min(2 * pause_s, 10.0)
        except TimeoutError:
            pass
        finally:
            with self._lock:
                self._asking.discard(key)
                if speaks is not None:
                    while len(self._known) >= KNOWN_MAX:
                        del self._known[next(iter(self._known))]
                    self._known[key] = speaks
        if speaks:
            await asyncio.to_thread(changed, f"deployment.{deployment}")


async def _speaks_http(allocation: str, port: int) -> bool | None:
    """Say whether the port speaks HTTP; None if it gave no answer. Many servers listen while they still load."""
    if OUTSIDE.connections is None:
        return False
    try:
        transport, answer = await OUTSIDE.connections.open(allocation, port, Answer)
    except Unopened as fault:
        return None if fault.code in TRANSIENT else False
    assert isinstance(answer, Answer)
    with closing(transport), suppress(TimeoutError):
        async with asyncio.timeout(NUMBERS.probe_answer_s):
            return (await answer.begins).startswith(SAYS)
    return None


PROBES = Probes()
