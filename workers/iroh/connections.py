"""The endpoint's connections: dials known sites, limits unknown keys, and joins streams to local sockets."""

import asyncio
import logging
import random
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final

from capabilities.config.numbers import NUMBERS
from node.peers.rules.endpoint import ConnectionStatus, EndpointAddress
from workers.iroh.control import (
    SENDER_HEADER,
    UNKNOWN_SENDER,
    WEB_SOCKETS,
    format_computer_sender,
    format_known_sender,
)
from workers.iroh.streams import PROVEN_S, READY, splice_stream

if TYPE_CHECKING:
    from workers.iroh.binding import Connection, Endpoint, Handshake, Stream


logger = logging.getLogger(__name__)
# These pauses bound the processor time that strangers can take from the worker.
HANDSHAKE_PAUSE_S: Final = 0.02
UNKNOWN_STREAM_PAUSE_S: Final = 0.1
UNKNOWN_CHECK_S: Final = 0.1
# A computer that revokes itself gets so long to read the response.
REVOKED_GRACE_S: Final = 1.0
# A machine acknowledges data within one round trip, however busy its site is, and within two if a packet is lost.
SILENT_ROUND_TRIPS: Final = 2.5
SILENT_MARGIN_S: Final = 0.05
NO_ANSWER: Final = "its machine does not answer"
REQUEST_LINE_MAX_BYTES: Final = 4096


class UnconfirmedRequestError(ConnectionError):
    """The other site has not answered a stream, but may have got its request."""


@dataclass(eq=False)
class _OpenConnection:
    connection: Connection
    was_dialled: bool
    opened_at: float = field(default_factory=time.monotonic)
    stream_count: int = 0
    proven_until: float = 0.0
    # When the oldest data that nothing has followed was sent, and how many bytes had arrived until then.
    _sent_at: float = 0.0
    _received_bytes: int | None = None

    def expect_acknowledgement(self) -> None:
        if (received := self.connection.count_received_bytes()) != self._received_bytes:
            self._sent_at, self._received_bytes = time.monotonic(), received

    def is_silent(self) -> bool:
        if self.connection.count_received_bytes() != self._received_bytes:
            return False
        status = self.connection.read_status()
        rtt_s = status.rtt_ms / 1000 if status else 0.0
        return time.monotonic() > self._sent_at + SILENT_ROUND_TRIPS * rtt_s + SILENT_MARGIN_S


@dataclass(frozen=True, slots=True)
class _Dial:
    address: EndpointAddress
    task: asyncio.Task[None]


class ConnectionManager:
    """Holds the connections of one endpoint. Its tasks belong to `tasks`.

    `serve_stream` gets an incoming stream and its sender's name. `on_connected` gets the key of a known site.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        tasks: asyncio.TaskGroup,
        serve_stream: Callable[[Stream, str], Awaitable[None]],
        on_connected: Callable[[str], None],
    ) -> None:
        self._endpoint, self._tasks = endpoint, tasks
        self._serve_stream, self._on_connected = serve_stream, on_connected
        self._known_sites: dict[str, EndpointAddress] = {}
        self._computer_keys: frozenset[str] = frozenset()
        # The oldest first. Two sites that dial each other at the same time keep both connections.
        self._connections: list[_OpenConnection] = []
        self._dials: dict[str, _Dial] = {}
        self._once_connected_keys: set[str] = set()
        self._connection_added = asyncio.Condition()

    def set_known_sites(self, addresses: Iterable[EndpointAddress]) -> None:
        """Replace the known sites, and dial those that have no connection. The most important ones come first."""
        self._known_sites = {address.key: address for address in addresses}
        self._dials = {key: dial for key, dial in self._dials.items() if not dial.task.done()}
        for address in islice(self._known_sites.values(), NUMBERS.iroh_kept_sites_max):
            if self._find_newest(address.key) is None:
                self._start_dial(address)
        self._close_replaced_connections()

    def set_computer_keys(self, keys: Iterable[str]) -> None:
        """Replace the keys of the registered computers. They may connect as known sites do, but are never dialled."""
        self._computer_keys = frozenset(keys)

    def read_statuses(self) -> dict[str, ConnectionStatus]:
        """Return the path of the newest connection to each known site."""
        return {
            entry.connection.key: status
            for entry in self._connections
            if entry.connection.key in self._known_sites and (status := entry.connection.read_status())
        }

    def list_silent_keys(self) -> frozenset[str]:
        """Return the known sites whose machines have stopped acknowledging data, or whose connections have ended."""
        self._once_connected_keys &= self._known_sites.keys()
        return frozenset(
            key
            for key in self._once_connected_keys
            if (entry := self._find_newest(key)) is None or entry.is_silent()
        )

    async def accept_connections(self) -> None:
        """Accept connections until the endpoint closes."""
        slots = asyncio.Semaphore(NUMBERS.iroh_handshakes_at_once)
        while True:
            await slots.acquire()
            handshake = await self._endpoint.accept()
            self._tasks.create_task(self._complete_handshake(handshake)).add_done_callback(
                lambda _: slots.release()
            )
            await asyncio.sleep(HANDSHAKE_PAUSE_S)

    @asynccontextmanager
    async def open_stream(
        self, address: EndpointAddress, timeout_s: float, first_bytes: bytes
    ) -> AsyncIterator[Stream]:
        """Give a stream that has reached a web process of another site, and has sent `first_bytes`.

        Raise TimeoutError or ConnectionError. Only after UnconfirmedRequestError may the site have got those bytes.
        """
        if not address.has_hints:
            address = self._known_sites.get(address.key, address)
        deadline = asyncio.get_running_loop().time() + timeout_s
        async with asyncio.timeout_at(deadline):
            entry = await self._connect(address)
            stream = await entry.connection.open_stream()
        async with self._track_stream(entry, stream):
            early_bytes = first_bytes if time.monotonic() < entry.proven_until else b""
            entry.expect_acknowledgement()
            try:
                async with asyncio.timeout_at(deadline):
                    await stream.write(READY + early_bytes)
                    is_ready = await stream.read(len(READY)) == READY
            except OSError as error:
                entry.proven_until = 0.0
                # After a suspend or a crash, QUIC needs half a minute to give the connection up.
                if isinstance(error, TimeoutError):
                    self._start_dial(address)
                if early_bytes:
                    raise UnconfirmedRequestError(str(error) or NO_ANSWER) from None
                raise
            if not is_ready:
                raise ConnectionError("its web server does not run")
            entry.proven_until = time.monotonic() + PROVEN_S
            if first_bytes and not early_bytes:
                await stream.write(first_bytes)
            yield stream

    async def _connect(self, address: EndpointAddress) -> _OpenConnection:
        async with self._connection_added:
            while (entry := self._find_newest(address.key)) is None:
                self._start_dial(address)
                # The other site may connect first. A dial that has failed is started again.
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._connection_added.wait(), 1.0)
        return entry

    def _is_known(self, key: str) -> bool:
        return key in self._known_sites or key in self._computer_keys

    def _name_sender(self, key: str) -> str:
        if key in self._computer_keys:
            return format_computer_sender(key)
        return format_known_sender(key) if key in self._known_sites else UNKNOWN_SENDER

    def _find_newest(self, key: str) -> _OpenConnection | None:
        for entry in reversed(self._connections):
            if entry.connection.key == key and entry.connection.is_open:
                return entry
        return None

    def _start_dial(self, address: EndpointAddress) -> None:
        dial = self._dials.get(address.key)
        if dial is not None and not dial.task.done():
            if dial.address == address:
                return
            dial.task.cancel()
        self._dials[address.key] = _Dial(address, self._tasks.create_task(self._dial(address)))

    async def _dial(self, address: EndpointAddress) -> None:
        try:
            connection = await asyncio.wait_for(self._endpoint.connect(address), NUMBERS.iroh_dial_s)
        except OSError as error:
            logger.debug("no connection to %s: %r", address, error)
        else:
            self._tasks.create_task(self._serve_connection(_OpenConnection(connection, was_dialled=True)))

    async def _complete_handshake(self, handshake: Handshake) -> None:
        try:
            connection = await asyncio.wait_for(handshake.complete(), NUMBERS.iroh_dial_s)
        except OSError as error:
            logger.debug("an incoming connection has failed: %r", error)
        else:
            self._tasks.create_task(self._serve_connection(_OpenConnection(connection, was_dialled=False)))

    async def _serve_connection(self, entry: _OpenConnection) -> None:
        """Serve the streams of a connection until it ends."""
        key = entry.connection.key
        is_first = self._find_newest(key) is None
        self._connections.append(entry)
        self._close_excess_connections(key)
        async with self._connection_added:
            self._connection_added.notify_all()
        if is_first and key in self._known_sites:
            self._on_connected(key)
        limiting = self._tasks.create_task(self._limit_while_unknown(entry))
        try:
            while True:
                stream = await entry.connection.accept_stream()
                serving = self._tasks.create_task(self._serve_incoming_stream(entry, stream))
                if not self._is_known(key):
                    await serving
                    await asyncio.sleep(UNKNOWN_STREAM_PAUSE_S)
        except ConnectionError as error:
            logger.debug("the connection to %s has ended: %s", key, error)
        finally:
            limiting.cancel()
            self._connections.remove(entry)

    async def _serve_incoming_stream(self, entry: _OpenConnection, stream: Stream) -> None:
        key = entry.connection.key
        entry.proven_until = time.monotonic() + PROVEN_S
        async with self._track_stream(entry, stream):
            try:
                await self._serve_stream(stream, self._name_sender(key))
            except OSError as error:
                logger.debug("a stream of %s has failed: %r", key, error)

    @asynccontextmanager
    async def _track_stream(self, entry: _OpenConnection, stream: Stream) -> AsyncIterator[None]:
        entry.stream_count += 1
        try:
            yield
        finally:
            entry.stream_count -= 1
            await stream.close()

    async def _limit_while_unknown(self, entry: _OpenConnection) -> None:
        """Close a connection whose key does not become known in time, or stops being known."""
        connection = entry.connection
        while not self._is_known(connection.key):
            is_too_old = time.monotonic() > entry.opened_at + NUMBERS.iroh_unknown_connection_s
            # The library buffers what arrives, whether or not we read it.
            if is_too_old or connection.count_received_bytes() > NUMBERS.iroh_unknown_connection_max_bytes:
                connection.close()
                return
            await asyncio.sleep(UNKNOWN_CHECK_S)
        connection.allow_streams(NUMBERS.iroh_streams_of_connection_max)
        self._once_connected_keys.add(connection.key)
        while self._is_known(connection.key):
            await asyncio.sleep(NUMBERS.iroh_check_s)
        await asyncio.sleep(REVOKED_GRACE_S)
        connection.close()

    def _close_excess_connections(self, key: str) -> None:
        """Close the oldest connections of one key, and of all strangers together, to make space for a new one."""
        still_open = [entry for entry in self._connections if entry.connection.is_open]
        of_key = [entry for entry in still_open if entry.connection.key == key]
        of_strangers = [
            entry
            for entry in still_open
            if not entry.was_dialled and not self._is_known(entry.connection.key)
        ]
        for entry in (
            *of_key[: -NUMBERS.iroh_connections_of_key_max],
            *of_strangers[: -NUMBERS.iroh_unknown_connections_max],
        ):
            entry.connection.close()

    def _close_replaced_connections(self) -> None:
        """Close the idle connections that this site has dialled again. The other site closes its own."""
        dialled = [entry for entry in self._connections if entry.was_dialled]
        newest_by_key = {entry.connection.key: entry for entry in dialled}
        for entry in dialled:
            if entry is not newest_by_key[entry.connection.key] and not entry.stream_count:
                entry.connection.close()


async def forward_to_web_process(folder: Path, stream: Stream, sender: str) -> None:
    """Pass the HTTP request on a stream to a web process whose socket is in `folder`, and name its sender."""
    with await _connect_to_web_process(folder) as web:
        async with asyncio.timeout(NUMBERS.stream_open_timeout_s):
            if await stream.read(len(READY)) != READY:
                return
            await stream.write(READY)
            request_line, rest = await _read_request_line(stream)
        # If the sender writes this header too, the web process sees two and treats the key as unknown.
        head = b"%b\n%b: %b\r\n%b" % (request_line, SENDER_HEADER, sender.encode(), rest)
        await asyncio.get_running_loop().sock_sendall(web, head)
        await splice_stream(stream, web)


async def _read_request_line(stream: Stream) -> tuple[bytes, bytes]:
    """Return the first line without its line feed, and the bytes that were read after it."""
    received = b""
    while b"\n" not in received:
        data = await stream.read(REQUEST_LINE_MAX_BYTES)
        if not data or len(received) > REQUEST_LINE_MAX_BYTES:
            raise ConnectionError("the stream has no request line")
        received += data
    request_line, _, rest = received.partition(b"\n")
    if not request_line.endswith(b" HTTP/1.1\r"):
        raise ConnectionError("the stream does not begin with an HTTP request")
    return request_line, rest


async def _connect_to_web_process(folder: Path) -> socket.socket:
    paths = list(folder.glob(WEB_SOCKETS))
    for path in random.sample(paths, len(paths)):
        web = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        web.setblocking(False)
        try:
            web.connect(str(path))  # a Unix socket connects or fails at once
        except OSError as error:
            web.close()
            if isinstance(error, ConnectionRefusedError):
                path.unlink(missing_ok=True)  # its process was killed
        else:
            return web
    raise ConnectionError("no web process runs")
