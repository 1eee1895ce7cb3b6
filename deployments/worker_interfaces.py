"""Interfaces that this package calls and `workers` implements; `workers.apps` registers them at start."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from capabilities.rules.refusal import Refusal
from deployments.ensemble.workload.model import Workload
from deployments.exec.rules import SshCommand
from deployments.formats.entries import BundleEntry
from deployments.formats.repository import Repository
from deployments.logs.rules.cursor import Cursor
from deployments.logs.rules.query import LogQuery
from deployments.logs.rules.text import LogPiece

if TYPE_CHECKING:
    from capabilities.models import Identity
    from deployments.formats.bundle import Bundle
    from deployments.models import Allocation
    from deployments.results.reader import ResultsReader
    from deployments.uploads.messages import SnapshotResponse
    from node.backups.models import Snapshot
    from node.backups.rules import SnapshotFile


@dataclass(frozen=True, slots=True)
class LogChunk:
    """Some pieces of a log, and whether the log ends right after them."""

    pieces: list[LogPiece]
    end: bool


class LogSource(Protocol):
    """Reads the log of an allocation: live from its executor, or from the copy kept at the end of an attempt."""

    def read(
        self,
        allocation_id: str,
        query: LogQuery,
        *,
        stopped: Callable[[], bool] = lambda: False,
        tell: Callable[[bytes], None] | None = None,
    ) -> Iterator[bytes]:
        """Yield chunks of text; with `follow` until the log ends or `stopped()` is true.

        Notices about the log go to `tell`, each before the chunk that follows it. Without `tell` they are in the text.

        Raise Refusal `not_found` at once for an attempt without a log.
        """

    def part(
        self, allocation_id: str, query: LogQuery, cursor: Cursor, *, most_bytes: int, wait_s: float
    ) -> LogChunk:
        """Return the next pieces of the log of an allocation on this site, and move the cursor behind them.

        With `follow`, wait up to `wait_s` for the first piece.
        """

    def attempts(self, allocation_id: str) -> list[int]:
        """Return the attempts whose logs can be read, oldest first."""

    def write(self, allocation_id: str) -> str:
        """Write stdout.log and stderr.log below DMS_HOME and return the folder that holds them."""


class Terminal(Protocol):
    """A command that runs inside an allocation, with its input and output. Every call may block: use a thread.

    Without a TTY, stdout and stderr are separate; with one, everything is stdout. Any thread may call `close` at any
    time and more than once: it wakes the other threads and ends all processes of the command's session. An ssh session
    is only hung up.
    """

    handle: str

    def read(self) -> tuple[str, bytes] | None:
        """Return a stream (stdout or stderr) and its next bytes; None after the last ones."""

    def write(self, data: bytes) -> None:
        """Write all of `data` to the command's input; drop it if the command has closed its input."""

    def close_input(self) -> None:
        """Close the command's input."""

    def resize(self, rows: int, columns: int) -> None:
        """Tell the command how large its window is."""

    def signal(self, name: str) -> None:
        """Send a signal (INT, TERM, HUP, QUIT, KILL) to the command and its child processes."""

    def wait(self) -> int:
        """Return the command's exit code (128 + signal when it was killed) once `read` has returned None."""

    def close(self) -> None:
        """End all processes of the session and release the terminal."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecCommand:
    """A command to run inside an allocation. Without `argv` it is a shell: bash, or sh where bash is missing.

    With `attach` there is no command: the input goes to the allocation's own process. With `files`, a kind of work
    of `deployments.browse.rules`, the node itself works on the files, and `argv` has a path and numbers.
    """

    argv: tuple[str, ...] = ()
    tty: bool = False
    rows: int = 24
    columns: int = 80
    term: str = "xterm-256color"
    user: str = ""
    attach: bool = False
    files: str = ""
    # The most bytes that an upload may write, and what limits them. The node that runs the allocation sets this.
    room: tuple[int, str] | None = None
    # The socket of that node at which the upload reserves its space.
    space_socket: str = ""
    # The files and folders with secrets, whose content is not returned. That node sets this, too.
    withheld: tuple[str, ...] = ()

    @property
    def ssh(self) -> SshCommand | None:
        """The request of an ssh client; None for any other command."""
        return SshCommand.parse(self.argv)


class OpenFailedError(Refusal):
    """A terminal or a connection could not be opened."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(code, detail, status=409)

    @classmethod
    def from_refusal(cls, refusal: Refusal) -> OpenFailedError:
        """Return the same failure as that of a terminal or a connection."""
        return cls(refusal.code, refusal.detail)


class TerminalSource(Protocol):
    """Runs commands inside running allocations on any node, and works on files there and in volumes."""

    def open(self, allocation_id: str, command: ExecCommand) -> Terminal:
        """Run `command` inside the allocation's current attempt.

        Raise `OpenFailedError` with the reason if that fails.
        """

    def open_volume(self, volume_id: int, command: ExecCommand) -> Terminal:
        """Work on the files of a volume; raise `OpenFailedError` with the reason if that fails."""

    def runs(self, allocation_id: str) -> bool:
        """Return whether the allocation's current attempt runs."""

    def end(self, allocation_id: str, handle: str) -> None:
        """End the command of a terminal whose own process has died; do nothing if the command has ended."""


class ConnectionSource(Protocol):
    """Connects to TCP ports of running allocations on any node."""

    async def open(
        self, allocation_id: str, port: int, factory: Callable[[], asyncio.Protocol], host: str = ""
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        """Connect to a port of the allocation's current attempt; raise `OpenFailedError` with the reason if that fails.

        The result is that of `loop.create_connection`, wherever the allocation runs. With `host`, the port is one of
        that host, as the container reaches it.
        """


class FileStore(Protocol):
    """The uploaded files of one owner on this node, in parts. Missing and invalid ones are Refusals."""

    root: Path
    # The size beyond which new parts are refused, and a sentence about the limit that sets it.
    limit_bytes: int | None
    limit_reason: str
    # The bytes of results, which do not count for the limit of uploads.
    results_bytes: int

    @property
    def size(self) -> int:
        """The bytes of all parts."""

    def import_bundle(self, other: Path, digest: str) -> None:
        """Get a bundle from the store in the folder `other`."""

    def list_missing_chunks(self, digests: Iterable[str]) -> list[str]:
        """Return those parts that are not here."""

    def add_all(self, parts: Sequence[bytes]) -> list[str]:
        """Store parts and return their digests."""

    def read(self, digest: str) -> bytes:
        """Return a part."""

    def read_bundle(self, digest: str) -> Bundle:
        """Return the document of a bundle."""

    def commit_bundle(self, digest: str) -> Bundle:
        """Check that a bundle is here with all its parts, and keep it."""

    def rebuild_shared_chunks(self, digest: str) -> None:
        """Put together the missing parts of an upload whose small files are results."""

    def file(self, digest: str, path: str, max_bytes: int) -> bytes | None:
        """Return the content of a file in a bundle; None if there is none, or it has more than `max_bytes`."""

    def read_entries(self, digest: str) -> Iterator[BundleEntry]:
        """Yield what a bundle has."""

    def content(self, entry: BundleEntry) -> Iterator[bytes]:
        """Yield the content of a file."""

    def has_bundle(self, digest: str) -> bool:
        """Say whether a bundle was complete, and keep it for a while."""

    def is_chunk_in_bundle(self, digest: str, part: str) -> bool:
        """Say whether a part belongs to a complete bundle."""

    def predict_missing_chunks(self, digest: str, site: str) -> list[str]:
        """Note that a site begins to fetch a bundle, and return the chunks that it probably lacks."""


class FetchedCommit(Protocol):
    """The files of a commit. `left_out` names what cannot travel."""

    @property
    def bundle(self) -> Bundle: ...

    @property
    def commit(self) -> str: ...

    @property
    def left_out(self) -> tuple[str, ...]: ...


class ResultSource(Protocol):
    """Finds the results that the attempts of ended allocations have left."""

    def open(self, allocation: Allocation, attempt: int | None = None) -> ResultsReader | None:
        """Return the newest that are on this node, or those of one attempt of any instance. Raise Refusal."""

    def open_by_digest(self, allocation: Allocation, digest: str) -> ResultsReader | None:
        """Return that version of the job, final or a copy, if it is on this node."""

    def awaited(self, allocation: Allocation) -> bool:
        """Say whether the results are still on their way from another node or site.

        Ask this before `open`. In the other order, results that arrive in between look as if there were none.
        """


class OfflineResults(Protocol):
    """The newest results that this site has of a job whose machine is off. They are not the job's final ones."""

    @property
    def reader(self) -> ResultsReader: ...

    def describe(self) -> str:
        """Return why these are not the job's current files, and how old they are."""

    def open(self, command: ExecCommand) -> Terminal:
        """Look at, read or pack a path."""


class OfflineResultsFinder(Protocol):
    """Finds them. With `is_unreachable` it does so even if the machine does not count as offline."""

    def __call__(self, allocation: Allocation, *, is_unreachable: bool = False) -> OfflineResults | None: ...


class SnapshotSource(Protocol):
    """Takes snapshots of the results of jobs that run on any node of this site."""

    def request(self, allocation: Allocation, round_id: str) -> SnapshotResponse:
        """Return the snapshot of a round, or begin it and respond that it is awaited."""

    def read_chunks(self, allocation: Allocation, digest: str, chunks: Iterable[str]) -> Iterator[bytes]:
        """Yield chunks of a stored version or of the newest snapshot. Raise Refusal if none has this digest."""


class TemplateStore(Protocol):
    """Keeps the templates in the home equal to those in the site's storage, if it has one. Faults are Refusals."""

    def fetch(self) -> None:
        """Give the home what has changed in the storage."""

    def changing(self) -> AbstractContextManager[None]:
        """Store what the block changes in the home."""


@dataclass
class WorkerInterfaces:
    """The registered implementations; None where none is registered."""

    logs: LogSource | None = None
    # Returns the engine's name of a container, from the executor, the node's DID and the execution id.
    container_name: Callable[[str, str, str], str] | None = None
    terminals: TerminalSource | None = None
    connections: ConnectionSource | None = None
    # Returns the names of an owner's volumes on this node, from the owner's DID.
    volumes: Callable[[str], list[str]] | None = None
    # Returns the store of an owner's files, from the owner's DID.
    files: Callable[[str], FileStore] | None = None
    # Returns the store with the original of a dataset's version, from its digest. Raises Refusal.
    original: Callable[[str], FileStore] | None = None
    results: ResultSource | None = None
    offline_results: OfflineResultsFinder | None = None
    snapshots: SnapshotSource | None = None
    templates: TemplateStore | None = None
    # Stores the files of a Git repository for an owner, from the owner's DID.
    repository: Callable[[FileStore, Repository], FetchedCommit] | None = None
    # Returns the digest that its registry has for the image of an execution, which may have a login. The registry is
    # asked with the rights of the execution's owner. Raises Refusal.
    digest: Callable[[Workload, Identity], str] | None = None
    # Returns the id of the image that has a name on this machine; empty if there is none, or nobody knows.
    image_id: Callable[[str], str] | None = None
    # Returns what lies in a folder of the backup of a volume, for the identity with this id. Raises Refusal.
    backed_up: Callable[[Snapshot, str, int], list[SnapshotFile]] | None = None


WORKER_INTERFACES = WorkerInterfaces()
