"""Reads the log or runs the terminal on the allocation's node, while the other side is there."""

from __future__ import annotations

import contextlib
import json
import logging
import threading
from collections.abc import Callable, Iterator
from dataclasses import fields
from datetime import datetime
from functools import partial
from typing import Any

from django.db import close_old_connections

from capabilities.rules.refusal import Refusal
from deployments.access.logs.cursor import Cursor, pack
from deployments.access.logs.query import LogQuery
from deployments.models import Allocation
from deployments.outside import Command, Terminal, Unopened
from workers.remote.nodes.pipes import Broken, Heartbeat, Pipe
from workers.storage.files.results import results_of
from workers.streams.log.source import AllocationLogs
from workers.streams.terminals import AllocationTerminals

logger = logging.getLogger(__name__)
PIECE_BYTES = 65_536
LETTERS = {"stdout": "o", "stderr": "e"}


def _query(document: dict[str, Any]) -> LogQuery:
    known = {field.name for field in fields(LogQuery)}
    values = {name: value for name, value in document.items() if name in known}
    for name in ("since", "until"):
        values[name] = datetime.fromisoformat(values[name]) if values.get(name) else None
    return LogQuery(**values)


def logs(name: str, allocation_id: str, what: str, document: dict[str, Any]) -> None:
    """Write the output of this node's log source to the pipe."""
    pipe, wanted, alive = Pipe(f"{name}:out"), Heartbeat(f"{name}:wanted"), Heartbeat(f"{name}:alive")

    def stopped() -> bool:
        alive.give()
        return not wanted.there()

    with contextlib.suppress(Broken), _giving(alive):
        try:
            tell = partial(pipe.put, "n", wanted=wanted.there) if document.get("tells") else None
            chunks = _chunks(allocation_id, what, document, stopped, tell)
            pipe.put("b", wanted=wanted.there)
            for chunk in chunks:
                for start in range(0, len(chunk), PIECE_BYTES):
                    pipe.put("d", chunk[start : start + PIECE_BYTES], wanted=wanted.there)
            pipe.put("e", wanted=wanted.there)
        except Refusal as refusal:
            said = {
                "code": refusal.code,
                "detail": refusal.detail,
                "status": refusal.status,
                "hint": refusal.hint,
            }
            pipe.put("r", json.dumps(said).encode(), wanted=wanted.there)
    alive.end()


def _chunks(
    allocation_id: str,
    what: str,
    document: dict[str, Any],
    stopped: Callable[[], bool],
    tell: Callable[[bytes], None] | None,
) -> Iterator[bytes]:
    source = AllocationLogs()
    if what == "attempts":
        return iter([json.dumps(source.attempts(allocation_id)).encode()])
    if what == "part":
        return iter([_part(source, allocation_id, document)])
    if what == "results":
        return _results(allocation_id, int(document["offset"]))
    if what == "write":
        return iter([source.write(allocation_id).encode()])
    return source.read(allocation_id, _query(document), stopped=stopped, tell=tell)


def _results(allocation_id: str, offset: int) -> Iterator[bytes]:
    """Yield the archive with the results from `offset` on; with -1 its version and size, as JSON."""
    path = results_of(Allocation.objects.select_related("deployment").get(pk=allocation_id))
    status = path.stat() if path else None
    if path is None or offset < 0:
        known = {
            "version": str(status.st_mtime_ns) if status else "",
            "size": status.st_size if status else 0,
        }
        yield json.dumps(known).encode()
        return
    with path.open("rb") as file:
        file.seek(offset)
        while data := file.read(PIECE_BYTES):
            yield data


def _part(source: AllocationLogs, allocation_id: str, document: dict[str, Any]) -> bytes:
    """Return a part of a log for another site, as `client.part_of` reads it."""
    cursor = Cursor.parse(document["cursor"])
    amounts = {name: document[name] for name in ("most_bytes", "wait_s")}
    part = source.part(allocation_id, _query(document), cursor, **amounts)
    return json.dumps({"data": pack(part.pieces), "cursor": str(cursor), "end": part.end}).encode()


@contextlib.contextmanager
def _giving(sign: Heartbeat) -> Iterator[None]:
    """Renew the heartbeat in a thread of its own, because the work beside it may be silent for long."""
    over = threading.Event()

    def give() -> None:
        while not over.is_set():
            with contextlib.suppress(
                Exception
            ):  # Redis may be away for a moment; the other end waits a while
                sign.give()
            over.wait(1.0)

    sign.give()
    threading.Thread(target=give, name="pipe-sign", daemon=True).start()
    try:
        yield
    finally:
        over.set()
        close_old_connections()


def terminal(name: str, allocation_id: str, document: dict[str, Any]) -> None:
    """Run a terminal in an allocation for a process on another node, until either side ends."""
    _serve(name, partial(AllocationTerminals().open, allocation_id), document)


def volume(name: str, volume_id: int, document: dict[str, Any]) -> None:
    """Work on the files of a volume for a process on another node, until either side ends."""
    _serve(name, partial(AllocationTerminals().open_volume, volume_id), document)


def _serve(name: str, begin: Callable[[Command], Terminal], document: dict[str, Any]) -> None:
    out, wanted, alive = Pipe(f"{name}:out"), Heartbeat(f"{name}:wanted"), Heartbeat(f"{name}:alive")
    with contextlib.suppress(Broken), _giving(alive):
        try:
            opened = begin(Command(**document | {"argv": tuple(document["argv"])}))
        except Unopened as fault:
            out.put(
                "u", json.dumps({"code": fault.code, "detail": fault.detail}).encode(), wanted=wanted.there
            )
            return
        over = threading.Event()
        for part, work in (("in", _input), ("control", _control)):
            threading.Thread(
                target=work,
                args=(Pipe(f"{name}:{part}"), opened, wanted, over),
                name=f"pipe-{part}",
                daemon=True,
            ).start()
        try:
            out.put("h", opened.handle.encode(), wanted=wanted.there)
            while (piece := opened.read()) is not None:
                stream, data = piece
                for start in range(0, len(data), PIECE_BYTES):
                    out.put(LETTERS[stream], data[start : start + PIECE_BYTES], wanted=wanted.there)
            out.put("x", str(opened.wait()).encode(), wanted=wanted.there)
        finally:
            over.set()
            opened.close()
    alive.end()


def _input(pipe: Pipe, opened: Terminal, wanted: Heartbeat, over: threading.Event) -> None:
    with contextlib.suppress(Exception):  # the output reports the end
        while not over.is_set():
            message = pipe.take()
            if message is None:
                continue
            if message[0] == "c":
                opened.close_input()
                return
            opened.write(message[1])


def _control(pipe: Pipe, opened: Terminal, wanted: Heartbeat, over: threading.Event) -> None:
    while not over.is_set():
        try:
            message = pipe.take()
            if not wanted.there() or (message and message[0] == "q"):
                opened.close()
                return
            if message and message[0] == "z":
                rows, columns = json.loads(message[1])
                opened.resize(rows, columns)
            elif message and message[0] == "s":
                opened.signal(message[1].decode())
        except Exception as fault:  # noqa: BLE001 - after any fault the terminal must be closed
            logger.warning("a terminal for another node: %s", fault)
            opened.close()
            return
