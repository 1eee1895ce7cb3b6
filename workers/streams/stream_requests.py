"""The kinds of streams that one node of a site can ask of another. Each is plain data, and travels in a task."""

from dataclasses import dataclass
from typing import Final, get_args

from deployments.logs.rules.query import LogQuery
from deployments.worker_interfaces import ExecCommand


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
