"""Work on files for one HTTP request. Larger work has a WebSocket with a ticket of `deployments.exec`.

Both are exec sessions, so they have the same limits and entries in the audit log.
"""

import json
import time
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.browse.rules import validate_file_path
from deployments.exec.services import (
    EXEC,
    close_exec_session,
    create_exec_session,
    find_session_rate_limit,
    open_exec_session,
    record_exec_progress,
)
from deployments.models import Allocation, ExecSession
from deployments.sharing.checks import find_allocation_refusal
from deployments.volumes.selectors import find_volume_refusal
from deployments.worker_interfaces import WORKER_INTERFACES, ExecCommand, OfflineResults, Terminal
from node.models import Volume

Chunks = Generator[bytes]
STATUS = {"withheld": 403, "not_found": 404, "exists": 409, "closed": 409, "changed": 409}
FACTS_MAX_BYTES = 4 << 20
SEEN_S = 5.0


@dataclass(frozen=True, slots=True, kw_only=True)
class FileBrowser:
    """The files of an allocation or of a volume, and who works on them. `saved` stands in for the allocation's.

    `capability` is the one that the work on an allocation needs.
    """

    allocation: Allocation | None = None
    saved: OfflineResults | None = None
    volume: Volume | None = None
    identity: Identity
    source: str
    remote_addr: str = ""
    capability: str = EXEC

    def find_refusal(self, identity: Identity) -> Refusal | None:
        """Return why the identity may not work on these files, or None."""
        if self.volume is not None:
            return find_volume_refusal(identity, self.volume.pk)
        assert self.allocation is not None
        return find_allocation_refusal(identity, self.allocation.pk, self.capability)

    def run_operation(self, operation: str, path: str, *numbers: int, data: bytes = b"") -> dict[str, Any]:
        """Do work that has no content, and return the facts. `data` is its input. Raise Refusal if it fails."""
        facts, chunks = self.start_operation(operation, path, *numbers, data=data)
        for _ in chunks:
            continue
        return facts

    def start_operation(
        self,
        operation: str,
        path: str,
        *numbers: int,
        data: bytes = b"",
        leave_out: Callable[[str], None] = lambda text: None,
    ) -> tuple[dict[str, Any], Chunks]:
        """Begin work; return the facts and the content, which must be read or closed. Raise Refusal if it fails.

        After the content, `leave_out` hears of each thing that it lacks.
        """
        argv = (validate_file_path(path), *map(str, numbers))
        session, ticket = create_exec_session(
            allocation=self.allocation,
            volume=self.volume,
            owner=self.identity,
            command=ExecCommand(argv=argv, files=operation),
            source=self.source,
            remote_addr=self.remote_addr,
            now=timezone.now(),
        )
        open_exec_session(ticket, self.identity)
        try:
            terminal = self._open_terminal(ExecCommand(argv=argv, files=operation))
        except Refusal as refusal:
            close_exec_session(session, exit_code=None, reason=refusal.code)
            results = WORKER_INTERFACES.results
            if self.allocation and results and results.awaited(self.allocation):
                refusal.members["retry_after_s"] = 1
            raise
        chunks = _stream_output(terminal, session, leave_out)
        terminal.write(data)
        terminal.close_input()
        line = b""
        while b"\n" not in line:
            chunk = next(chunks, b"")
            if not chunk or len(line) > FACTS_MAX_BYTES:
                chunks.close()
                raise Refusal("files_failed", "the work on the files ended without an answer", status=502)
            line += chunk
        line, _, rest = line.partition(b"\n")
        facts = _mark_non_utf8_names(json.loads(line))
        if error := facts.get("error"):
            chunks.close()
            raise Refusal(error["code"], error["detail"], status=STATUS.get(error["code"], 400))
        return facts, _prepend_chunk(rest, chunks)

    def _open_terminal(self, command: ExecCommand) -> Terminal:
        if self.saved is not None:
            return self.saved.open(command)
        if WORKER_INTERFACES.terminals is None:
            raise Refusal("exec_unavailable", "this process cannot reach files", status=503)
        if self.volume is not None:
            return WORKER_INTERFACES.terminals.open_volume(self.volume.pk, command)
        assert self.allocation is not None
        return WORKER_INTERFACES.terminals.open(self.allocation.pk, command)


def _stream_output(terminal: Terminal, session: ExecSession, leave_out: Callable[[str], None]) -> Chunks:
    """Yield the output, and record the end of the session, also if nobody reads on."""
    code, count, seen, stderr = None, 0, time.monotonic(), b""
    rate_limit = find_session_rate_limit(session)
    try:
        while (piece := terminal.read()) is not None:
            name, chunk = piece
            if name == "stderr":
                stderr += chunk[: NUMBERS.exec_command_max_bytes - len(stderr)]
                continue
            count += len(chunk)
            if rate_limit:
                rate_limit.delay(len(chunk))
            yield chunk
            if time.monotonic() - seen > SEEN_S:
                seen = time.monotonic()
                record_exec_progress(session, bytes_in=0, bytes_out=count, handle="")
        code = terminal.wait()
        for line in stderr.decode(errors="replace").splitlines():
            leave_out(line)
    finally:
        terminal.close()
        close_exec_session(
            session, exit_code=code, reason="" if code is not None else "closed", bytes_out=count
        )


def _prepend_chunk(first: bytes, rest: Chunks) -> Chunks:
    try:
        if first:
            yield first
        yield from rest
    finally:
        rest.close()


def _mark_non_utf8_names(facts: dict[str, Any]) -> dict[str, Any]:
    """Replace what is not UTF-8 in names, and mark these entries: no address can name them."""
    for entry in (facts, *facts.get("entries", ())):
        for field_name in ("name", "to"):
            text = entry.get(field_name, "")
            shown = text.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
            if shown != text:
                entry |= {field_name: shown, "exact": False}
    return facts
