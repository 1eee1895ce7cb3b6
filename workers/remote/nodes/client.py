"""Reads logs and opens terminals of allocations on another node of the site."""

from __future__ import annotations

import json
import secrets
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import asdict, fields
from typing import Any

from celery import current_app
from django.utils import timezone
from redis import RedisError

from capabilities.rules.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.access.logs.cursor import Cursor, unpack
from deployments.access.logs.query import LogQuery
from deployments.access.logs.text import broken
from deployments.models import Allocation
from deployments.outside import Command, LogChunk, Unopened
from node.models import Node
from node.wake import node_queue
from node.workers.rules import is_here
from node.workers.selectors import away_reasons
from workers.remote.nodes.pipes import Broken, Heartbeat, Pipe

LOGS, TERMINAL = "workers.tasks.elsewhere.logs", "workers.tasks.elsewhere.terminal"
VOLUME = "workers.tasks.elsewhere.volume"


def on_other_node(node: Node) -> bool:
    """Say whether the node belongs to this site and runs on another machine."""
    return not node.site and not is_here(node.pk)


def _away(node: Node, why: str = "does not answer") -> Refusal:
    return Refusal(
        "node_away",
        f"the node {node.name} {why}",
        status=503,
        hint=f"{DMS} get nodes shows its state; {DMS} worker on that machine starts it",
    )


def ask_node(node: Node, task: str, pipe: str, *arguments: Any) -> None:
    """Send the question to the node's queue; Refusal when the node is away."""
    for reason in away_reasons(node.pk, timezone.now()):
        raise _away(node, f"is away: {reason.message}")
    try:
        current_app.send_task(
            task,
            args=[pipe, *arguments],
            queue=node_queue(node.pk),
            ignore_result=True,
            retry=False,
            expires=NUMBERS.elsewhere_answer_s,
        )
    except Exception as fault:
        raise _away(node, f"cannot be asked: {fault}") from fault


def _first(node: Node, pipe: Pipe, sign: Heartbeat) -> tuple[str, bytes]:
    until = time.monotonic() + NUMBERS.elsewhere_answer_s
    try:
        while time.monotonic() < until:
            sign.give()
            if message := pipe.take():
                return message
    except RedisError as fault:
        raise _away(node, f"cannot be asked: {fault}") from fault
    sign.end()
    raise _away(node, f"has not answered within {NUMBERS.elsewhere_answer_s:g} s")


def log_of(
    allocation: Allocation,
    query: LogQuery,
    stopped: Callable[[], bool],
    *,
    what: str = "read",
    more: Mapping[str, Any] | None = None,
    tell: Callable[[bytes], None] | None = None,
) -> Iterator[bytes]:
    """Yield the output of the node's own log source for `what` (read, attempts, write or part); raise its Refusal."""
    name = secrets.token_hex(16)
    pipe, sign, alive = Pipe(f"{name}:out"), Heartbeat(f"{name}:wanted"), Heartbeat(f"{name}:alive")
    sign.give()
    node = allocation.node
    ask_node(
        node,
        LOGS,
        name,
        allocation.pk,
        what,
        query_document(query) | {"tells": tell is not None} | dict(more or {}),
    )
    kind, data = _first(node, pipe, sign)
    if kind == "r":
        problem = json.loads(data)
        raise Refusal(problem["code"], problem["detail"], status=problem["status"], hint=problem["hint"])
    return _rest(pipe, sign, alive, stopped, tell)


def part_of(
    allocation: Allocation, query: LogQuery, cursor: Cursor, *, most_bytes: int, wait_s: float
) -> LogChunk:
    """Return the next part of the log from the node's own log source, and move the cursor past it."""
    more = {"cursor": str(cursor), "most_bytes": most_bytes, "wait_s": wait_s}
    said = json.loads(b"".join(log_of(allocation, query, lambda: False, what="part", more=more)))
    moved = Cursor.parse(said["cursor"])
    for item in fields(Cursor):
        setattr(cursor, item.name, getattr(moved, item.name))
    return LogChunk(unpack(said["data"], 4 * NUMBERS.stream_part_text_bytes), said["end"])


def _rest(
    pipe: Pipe,
    sign: Heartbeat,
    alive: Heartbeat,
    stopped: Callable[[], bool],
    tell: Callable[[bytes], None] | None,
) -> Iterator[bytes]:
    try:
        while not stopped():
            sign.give()
            message = pipe.take()
            if message is None:
                if not alive.there():
                    said = broken("the connection to its node was lost")[2]
                    if tell is None:
                        yield b"\n" + said
                    else:
                        tell(said)
                        yield b""
                    return
                continue
            kind, data = message
            if kind == "e":
                return
            if kind == "n" and tell is not None:
                tell(data)
                data = b""
            yield data
    finally:
        sign.end()
        pipe.clear()


def query_document(query: LogQuery) -> dict[str, Any]:
    """Return the query as a document for the queue."""
    moments = {
        name: moment.isoformat() if (moment := getattr(query, name)) else None for name in ("since", "until")
    }
    return asdict(query) | moments


class NodeTerminal:
    """A terminal on another node of the site, with the interface of `deployments.outside.Terminal`.

    `key` names the allocation, or with the task VOLUME the volume whose files it works on.
    """

    def __init__(self, node: Node, key: str | int, command: Command, task: str = TERMINAL) -> None:
        name = secrets.token_hex(16)
        self._out, self._in, self._control = (Pipe(f"{name}:{part}") for part in ("out", "in", "control"))
        self._sign, self._alive = Heartbeat(f"{name}:wanted"), Heartbeat(f"{name}:alive")
        self._code: int | None = None
        self._closed = False
        self._sign.give()
        try:
            ask_node(node, task, name, key, asdict(command))
            kind, data = _first(node, self._out, self._sign)
        except Refusal as refusal:
            raise Unopened("node_away", refusal.detail) from None
        if kind == "u":
            told = json.loads(data)
            raise Unopened(told["code"], told["detail"])
        self.handle = data.decode()

    def read(self) -> tuple[str, bytes] | None:
        """Return the next output; None at its end."""
        while not self._closed:
            self._sign.give()
            message = self._out.take()
            if message is None:
                if not self._alive.there():
                    break
                continue
            kind, data = message
            if kind == "x":
                self._code = int(data)
                break
            return ("stdout" if kind == "o" else "stderr"), data
        return None

    def write(self, data: bytes) -> None:
        """Send input."""
        self._put(self._in, "d", data)

    def close_input(self) -> None:
        """Signal the end of the input."""
        self._put(self._in, "c")

    def resize(self, rows: int, columns: int) -> None:
        """Tell the command the size of its window."""
        self._put(self._control, "z", json.dumps([rows, columns]).encode())

    def signal(self, name: str) -> None:
        """Send a signal to the command."""
        self._put(self._control, "s", name.encode())

    def wait(self) -> int:
        """Return the exit code; 125, the code for failures of this site, when the node is gone."""
        return 125 if self._code is None else self._code

    def close(self) -> None:
        """End the terminal on its node."""
        if not self._closed:
            self._closed = True
            self._put(self._control, "q")
            self._sign.end()

    def _put(self, pipe: Pipe, kind: str, data: bytes = b"") -> None:
        try:
            pipe.put(kind, data, wanted=lambda: not self._closed and self._alive.there())
        except (Broken, RedisError):
            return  # the node has ended the terminal, and `read` reports that
