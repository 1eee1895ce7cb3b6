"""Opens streams to other nodes of the site, and defines their kinds. `workers.streams.server` serves them.

The first message of a stream is `{"opened": ...}` or `{"error": problem}`. A stream that only answers goes on with
bytes and `{"notice": text}`, and ends with `{"done": true}` or an error.
"""

import json
import secrets
from collections.abc import Callable, Generator
from contextlib import closing
from dataclasses import asdict, dataclass
from typing import Final, get_args

from celery import current_app
from django.utils import timezone
from kombu.exceptions import OperationalError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.logs.rules.query import LogQuery
from deployments.worker_interfaces import ExecCommand
from node.models import Node
from node.wake import format_node_queue
from node.workers.rules import is_local_node
from node.workers.selectors import list_absence_reasons
from workers.streams.channel import WAIT_S, Channel, ChannelClosedError

SERVE: Final = "workers.tasks.node_streams.serve"


class NodeAwayError(Refusal):
    """A node of the site does not answer."""

    def __init__(self, node: Node, reason: str) -> None:
        hint = f"{DMS} machines shows its state; {DMS} machines worker on that machine starts it"
        super().__init__("node_away", f"the machine {node.name} {reason}", status=503, hint=hint)


def is_sibling_node(node: Node) -> bool:
    """Say whether the node belongs to this site and runs on another machine."""
    return not node.site and not is_local_node(node.pk)


def is_node_elsewhere(node: Node) -> bool:
    """Say whether the node is another one than this, of this site or of another."""
    return bool(node.site) or not is_local_node(node.pk)


def open_node_stream(node: Node, request: StreamRequest) -> Channel:
    """Ask a node of the site for a stream, and return its channel; NodeAwayError if the node cannot be asked."""
    for reason in list_absence_reasons(node.pk, timezone.now()):
        raise NodeAwayError(node, f"is away: {reason.message}")
    name = secrets.token_hex(16)
    try:
        channel = Channel(name, serves=False)
        current_app.send_task(
            SERVE,
            args=[name, type(request).__name__, asdict(request)],
            queue=format_node_queue(node.pk),
            ignore_result=True,
            retry=False,
            expires=NUMBERS.elsewhere_answer_s,
        )
    except (OSError, OperationalError) as error:
        raise NodeAwayError(node, f"cannot be asked: {error}") from error
    return channel


def never_stop() -> bool:
    """Return False, for readers that nobody stops."""
    return False


def read_node_stream(
    node: Node,
    request: OneWayRequest,
    stopped: Callable[[], bool] = never_stop,
    notify: Callable[[bytes], None] | None = None,
) -> Generator[bytes]:
    """Return the bytes of a node's answer as they come. Its notices go to `notify`.

    A refusal of the question is raised at once, and a later one by the iterator.
    """
    response = _read_response(node, open_node_stream(node, request), stopped, notify)
    next(response, None)
    return response


def request_from_node(node: Node, request: OneWayRequest) -> bytes:
    """Return the whole answer of a node."""
    return b"".join(read_node_stream(node, request))


def _read_response(
    node: Node, channel: Channel, stopped: Callable[[], bool], notify: Callable[[bytes], None] | None
) -> Generator[bytes]:
    """Yield the bytes, and empty ones when the stream has opened and after each notice."""
    with closing(channel):
        while not stopped():
            try:
                message = channel.recv(WAIT_S)
            except TimeoutError:
                continue
            except ChannelClosedError as error:
                raise NodeAwayError(node, f"does not answer: {error}") from None
            if isinstance(message, bytes):
                yield message
                continue
            match json.loads(message):
                case {"error": problem}:
                    raise Refusal.from_problem(problem)
                case {"done": True}:
                    return
                case {"notice": text} if notify:
                    notify(text.encode())
            yield b""


@dataclass(frozen=True, slots=True)
class LogText:
    """The text of a log. With `notices_apart`, the notices about it are messages of their own."""

    allocation: str
    query: LogQuery
    notices_apart: bool


@dataclass(frozen=True, slots=True)
class LogPart:
    """The pieces of a log after a cursor, for another site. The answer is a `PartOfLog`."""

    allocation: str
    query: LogQuery
    cursor: str
    most_bytes: int
    wait_s: float


@dataclass(frozen=True, slots=True)
class PartOfLog:
    """Packed pieces of a log, the cursor behind them, and whether the log ends there."""

    data: str
    cursor: str
    end: bool


@dataclass(frozen=True, slots=True)
class LogAttempts:
    """The numbers of the attempts that have a log."""

    allocation: str


@dataclass(frozen=True, slots=True)
class LogFolder:
    """The folder to which the node has written the log as it is now."""

    allocation: str


@dataclass(frozen=True, slots=True)
class KeptLog:
    """The files with the log of an ended attempt, as an archive for the site's storage; nothing without a log."""

    allocation: str
    attempt: int


@dataclass(frozen=True, slots=True)
class ResultsSnapshot:
    """The snapshot of a running job's results for a round of copying. The answer is a `SnapshotResponse`."""

    allocation: str
    round_id: str


@dataclass(frozen=True, slots=True)
class SnapshotChunks:
    """Chunks of a stored version of a job's results, or of its newest snapshot."""

    allocation: str
    digest: str
    chunks: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Exec:
    """A terminal in an allocation."""

    allocation: str
    command: ExecCommand


@dataclass(frozen=True, slots=True)
class VolumeFiles:
    """A terminal whose program works on the files of a volume."""

    volume: int
    command: ExecCommand


@dataclass(frozen=True, slots=True)
class Port:
    """One connection to a port of an allocation, or from it to a port of `host`."""

    allocation: str
    port: int
    host: str = ""


@dataclass(frozen=True, slots=True)
class Chunks:
    """Chunks of a bundle that an allocation mounts. The host node has them, or gets them from the other site."""

    allocation: str
    digest: str
    chunks: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Secrets:
    """The secrets of an allocation, which the host node seals for the node that runs it."""

    allocation: str


OneWayRequest = (
    LogText
    | LogPart
    | LogAttempts
    | LogFolder
    | KeptLog
    | ResultsSnapshot
    | SnapshotChunks
    | Chunks
    | Secrets
)
StreamRequest = OneWayRequest | Exec | VolumeFiles | Port
KINDS: Final[dict[str, type[StreamRequest]]] = {kind.__name__: kind for kind in get_args(StreamRequest)}
