"""Serves the streams that other nodes of the site ask of this one. `workers.streams.node` is the other side."""

from __future__ import annotations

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
from deployments.access.logs.cursor import Cursor, pack_log_pieces
from deployments.access.worker_interfaces import ExecCommand, OpenFailedError, Terminal
from deployments.models import Allocation
from workers.runtime.threads import in_thread
from workers.storage.files.results import results_of
from workers.storage.files.serving import chunks_for
from workers.storage.secret.fetching import sealed_for_its_node
from workers.storage.site.attempts import log_pack
from workers.storage.site.objects import scratch
from workers.streams import questions
from workers.streams.channel import AsyncChannel, Channel, Closed
from workers.streams.connection.source import AllocationConnections
from workers.streams.connection.streams import Unconnected, splice
from workers.streams.connection.transport import CarriedTransport
from workers.streams.log.source import AllocationLogs
from workers.streams.log.storage import attempt_folder
from workers.streams.terminals import AllocationTerminals

PIECE_BYTES: Final = 65_536
# Many nodes may start work at once, and each of these streams takes a connection to the database.
SECRETS: Final = threading.Semaphore(8)
CHUNKS: Final = threading.Semaphore(2 * NUMBERS.files_asks_at_once)


def serve(name: str, question: questions.Question) -> None:
    """Answer a question on the channel with this name, for as long as the other side is there."""
    channel = Channel(name, serves=True)
    if isinstance(question, questions.Port):
        asyncio.run_coroutine_threadsafe(_carry_port(AsyncChannel(channel), question), _port_loop())
        return
    with closing(channel), suppress(Closed):
        try:
            match question:
                case questions.Exec(allocation, command):
                    _carry_terminal(channel, AllocationTerminals().open(allocation, command), command)
                case questions.VolumeFiles(volume, command):
                    _carry_terminal(channel, AllocationTerminals().open_volume(volume, command), command)
                case _:
                    answer = _answer(channel, question)
                    channel.say(opened={})
                    for data in answer:
                        channel.send(data)
                    channel.say(done=True)
        except Refusal as refusal:
            channel.say(error=refusal.to_problem())


def _answer(channel: Channel, question: questions.OneWay) -> Iterable[bytes]:
    logs = AllocationLogs()
    match question:
        case questions.LogText(allocation, query, notices_apart):
            tell = partial(_tell, channel) if notices_apart else None
            return _pieces(logs.read(allocation, query, stopped=channel.abandoned, tell=tell))
        case questions.LogPart(allocation, query, position, most_bytes, wait_s):
            cursor = Cursor.parse(position)
            part = logs.part(allocation, query, cursor, most_bytes=most_bytes, wait_s=wait_s)
            return _json(asdict(questions.PartOfLog(pack_log_pieces(part.pieces), str(cursor), part.end)))
        case questions.LogAttempts(allocation):
            return _json(logs.attempts(allocation))
        case questions.LogFolder(allocation):
            return _json(logs.write(allocation))
        case questions.KeptLog(allocation, attempt):
            return _kept_log(_row(allocation), attempt)
        case questions.ResultsVersion(allocation):
            status = path.stat() if (path := results_of(_row(allocation))) else None
            return _json([str(status.st_mtime_ns), status.st_size] if status else ["", 0])
        case questions.Results(allocation, offset):
            return _results(_row(allocation), offset)
        case questions.Chunks():
            return _chunks(channel, question)
        case questions.Secrets(allocation):
            with SECRETS:
                return [sealed_for_its_node(_row(allocation))]
        case _:
            assert_never(question)


def _row(allocation_id: str) -> Allocation:
    return Allocation.objects.select_related("deployment", "owner", "node__identity").get(pk=allocation_id)


def _json(value: object) -> list[bytes]:
    return [json.dumps(value).encode()]


def _tell(channel: Channel, notice: bytes) -> None:
    channel.say(notice=notice.decode(errors="replace"))


def _pieces(chunks: Iterable[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        for start in range(0, len(chunk), PIECE_BYTES):
            yield chunk[start : start + PIECE_BYTES]


def _kept_log(allocation: Allocation, attempt: int) -> Iterator[bytes]:
    with scratch() as file:
        if log_pack(attempt_folder(allocation, attempt), file):
            file.seek(0)
            yield from iter(partial(file.read, PIECE_BYTES), b"")


def _results(allocation: Allocation, offset: int) -> Iterator[bytes]:
    if path := results_of(allocation):
        with path.open("rb") as file:
            file.seek(offset)
            yield from iter(partial(file.read, PIECE_BYTES), b"")


def _chunks(channel: Channel, question: questions.Chunks) -> Iterator[bytes]:
    with CHUNKS:
        yield from chunks_for(_row(question.allocation), question.digest, question.chunks, channel.abandoned)


def _carry_terminal(channel: Channel, terminal: Terminal, command: ExecCommand) -> None:
    """Speak the protocol of terminals (docs/terminal.md) until either side ends."""
    inputs: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
    with closing(terminal):
        window = NUMBERS.files_window_bytes if command.files else NUMBERS.exec_window_bytes
        channel.say(started={"window": window, "handle": terminal.handle})
        # A command that reads no input must still get signals.
        in_thread("stream-control", partial(_listen, channel, terminal, inputs))
        in_thread("stream-input", partial(_feed, channel, terminal, inputs))
        current = "stdout"
        while (piece := terminal.read()) is not None:
            stream, data = piece
            if stream != current:
                channel.say(stream=(current := stream))
            channel.send(data)
        channel.say(exit=terminal.wait())


def _listen(channel: Channel, terminal: Terminal, inputs: queue.SimpleQueue[bytes | None]) -> None:
    try:
        with suppress(Closed):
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
            channel.say(taken=len(data))
        terminal.close_input()


@cache
def _port_loop() -> asyncio.AbstractEventLoop:
    """Return the loop that carries all connections to ports."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="stream-ports", daemon=True).start()
    return loop


async def _carry_port(carrier: AsyncChannel, question: questions.Port) -> None:
    service, client = Unconnected(), Unconnected()
    try:
        transport, _ = await AllocationConnections().open(
            question.allocation, question.port, lambda: service, question.host
        )
    except OpenFailedError as fault:
        await carrier.send(json.dumps({"error": fault.to_problem()}))
        await carrier.close()
        return
    await carrier.send(json.dumps({"opened": {"window": NUMBERS.open_window_bytes}}))
    carried = CarriedTransport(carrier, client, NUMBERS.open_window_bytes)
    await splice(service.streams(transport), client.streams(carried))
