"""Serves the streams that other nodes of the site ask of this one. `workers.streams.node` is the other side."""

import asyncio
import json
import queue
import threading
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import asdict
from functools import cache, partial
from typing import Final, assert_never

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.logs.rules.cursor import Cursor, pack_log_pieces
from deployments.models import Allocation
from deployments.worker_interfaces import ExecCommand, OpenFailedError, Terminal
from workers.addresses.source import AllocationConnections
from workers.addresses.streams import StreamPairProtocol, splice
from workers.addresses.transport import CarriedTransport
from workers.exec.terminals import AllocationTerminals
from workers.logs.source import AllocationLogs
from workers.logs.storage import get_attempt_folder
from workers.results.snapshots import SiteSnapshots
from workers.runtime.threads import run_in_thread
from workers.secrets.delivery import seal_secrets_for_node
from workers.storage.attempts import pack_log
from workers.storage.objects import open_scratch_file
from workers.streams import node
from workers.streams.channel import AsyncChannel, Channel, ChannelClosedError
from workers.uploads.chunk_server import stream_bundle_chunks

PIECE_BYTES: Final = 65_536
# Many nodes may start work at once, and each of these streams takes a connection to the database.
SECRETS: Final = threading.Semaphore(8)
CHUNKS: Final = threading.Semaphore(2 * NUMBERS.files_asks_at_once)


def serve_node_stream(name: str, request: node.StreamRequest) -> None:
    """Answer a question on the channel with this name, for as long as the other side is there."""
    channel = Channel(name, serves=True)
    if isinstance(request, node.Port):
        asyncio.run_coroutine_threadsafe(_carry_port(AsyncChannel(channel), request), _get_port_loop())
        return
    with closing(channel), suppress(ChannelClosedError):
        try:
            match request:
                case node.Exec(allocation, command):
                    _carry_terminal(channel, AllocationTerminals().open(allocation, command), command)
                case node.VolumeFiles(volume, command):
                    _carry_terminal(channel, AllocationTerminals().open_volume(volume, command), command)
                case _:
                    response = _build_response(channel, request)
                    channel.send_json(opened={})
                    for data in response:
                        channel.send(data)
                    channel.send_json(done=True)
        except Refusal as refusal:
            channel.send_json(error=refusal.to_problem())


def _build_response(channel: Channel, request: node.OneWayRequest) -> Iterable[bytes]:
    logs = AllocationLogs()
    match request:
        case node.LogText(allocation, query, notices_apart):
            notify = partial(_send_notice, channel) if notices_apart else None
            return _split_chunks(logs.read(allocation, query, stopped=channel.is_abandoned, tell=notify))
        case node.LogPart(allocation, query, position, max_bytes, wait_s):
            cursor = Cursor.parse(position)
            part = logs.part(allocation, query, cursor, most_bytes=max_bytes, wait_s=wait_s)
            return _encode_json(asdict(node.PartOfLog(pack_log_pieces(part.pieces), str(cursor), part.end)))
        case node.LogAttempts(allocation):
            return _encode_json(logs.attempts(allocation))
        case node.LogFolder(allocation):
            return _encode_json(logs.write(allocation))
        case node.KeptLog(allocation, attempt):
            return _stream_stored_log(_load_allocation(allocation), attempt)
        case node.ResultsSnapshot(allocation, round_id):
            return _encode_json(SiteSnapshots().request(_load_allocation(allocation), round_id).wire())
        case node.SnapshotChunks(allocation, digest, chunks):
            return SiteSnapshots().read_chunks(_load_allocation(allocation), digest, chunks)
        case node.Chunks():
            return _stream_chunks(channel, request)
        case node.Secrets(allocation):
            with SECRETS:
                return [seal_secrets_for_node(_load_allocation(allocation))]
        case _:
            assert_never(request)


def _load_allocation(allocation_id: str) -> Allocation:
    return Allocation.objects.select_related("deployment", "owner", "node__identity").get(pk=allocation_id)


def _encode_json(value: object) -> list[bytes]:
    return [json.dumps(value).encode()]


def _send_notice(channel: Channel, notice: bytes) -> None:
    channel.send_json(notice=notice.decode(errors="replace"))


def _split_chunks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        for start in range(0, len(chunk), PIECE_BYTES):
            yield chunk[start : start + PIECE_BYTES]


def _stream_stored_log(allocation: Allocation, attempt: int) -> Iterator[bytes]:
    with open_scratch_file() as file:
        if pack_log(get_attempt_folder(allocation, attempt), file):
            file.seek(0)
            yield from iter(partial(file.read, PIECE_BYTES), b"")


def _stream_chunks(channel: Channel, request: node.Chunks) -> Iterator[bytes]:
    with CHUNKS:
        yield from stream_bundle_chunks(
            _load_allocation(request.allocation), request.digest, request.chunks, channel.is_abandoned
        )


def _carry_terminal(channel: Channel, terminal: Terminal, command: ExecCommand) -> None:
    """Speak the protocol of terminals (docs/development/protocols.md) until either side ends."""
    inputs: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
    with closing(terminal):
        window = NUMBERS.files_window_bytes if command.files else NUMBERS.exec_window_bytes
        channel.send_json(started={"window": window, "handle": terminal.handle})
        # A command that reads no input must still get signals.
        run_in_thread("stream-control", partial(_listen, channel, terminal, inputs))
        run_in_thread("stream-input", partial(_feed, channel, terminal, inputs))
        current = "stdout"
        while (piece := terminal.read()) is not None:
            stream, data = piece
            if stream != current:
                channel.send_json(stream=(current := stream))
            channel.send(data)
        channel.send_json(exit=terminal.wait())


def _listen(channel: Channel, terminal: Terminal, inputs: queue.SimpleQueue[bytes | None]) -> None:
    try:
        with suppress(ChannelClosedError):
            while True:
                message = channel.recv()
                match message if isinstance(message, bytes) else json.loads(message):
                    case bytes(data):
                        inputs.put(data)
                    case {"eof": True}:
                        inputs.put(None)
                    case {"resize": [rows, columns]}:
                        terminal.resize(rows, columns)
                    case {"signal": name}:
                        terminal.signal(name)
    finally:
        terminal.close()
        inputs.put(None)


def _feed(channel: Channel, terminal: Terminal, inputs: queue.SimpleQueue[bytes | None]) -> None:
    with suppress(Exception):  # the output reports the end
        while (data := inputs.get()) is not None:
            terminal.write(data)
            channel.send_json(taken=len(data))
        terminal.close_input()


@cache
def _get_port_loop() -> asyncio.AbstractEventLoop:
    """Return the loop that carries all connections to ports."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="stream-ports", daemon=True).start()
    return loop


async def _carry_port(carrier: AsyncChannel, request: node.Port) -> None:
    service, client = StreamPairProtocol(), StreamPairProtocol()
    try:
        transport, _ = await AllocationConnections().open(
            request.allocation, request.port, lambda: service, request.host
        )
    except OpenFailedError as error:
        await carrier.send(json.dumps({"error": error.to_problem()}))
        await carrier.close()
        return
    await carrier.send(json.dumps({"opened": {"window": NUMBERS.open_window_bytes}}))
    carried = CarriedTransport(carrier, client, NUMBERS.open_window_bytes)
    await splice(service.build_streams(transport), client.build_streams(carried))
