"""Uploads files in chunks. It asks first which ones the site has, so it continues where an earlier upload ended."""

from __future__ import annotations

from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import count
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from deployments.spec.formats.bundle import encode_length_prefix
from deployments.spec.formats.ignore import IgnoreRules
from dmsweb.cli.common.patience import patiently
from dmsweb.cli.common.progress import MIB, Progress
from dmsweb.cli.common.session import Session
from dmsweb.cli.files.scan import Scanned, scan

AT_ONCE = 3
# The chunks of one request. As much waits in memory for each request, and for as many that follow.
GROUP_BYTES = 16 * MIB
# So many groups at most are sent in vain when the site has them after all.
UNASKED_MAX = 3


def upload(
    session: Session,
    path: Path,
    name: str,
    *,
    ignored: IgnoreRules | None = None,
    most_bytes: int = NUMBERS.files_max_bytes,
    dated: bool = False,
    for_image: bool = False,
    owned: bool = False,
) -> Scanned:
    """Upload a file or folder, and say how far it is. Raise Refusal if that fails; another try continues."""
    with Progress(session.output, f"uploading {name}") as progress:
        sender = Sender(session, progress)
        with sender:
            found = scan(
                path,
                sender.take,
                ignored=ignored,
                most_bytes=most_bytes,
                dated=dated,
                owned=owned,
                for_image=for_image,
            )
        patiently(lambda: session.call("/dms/node/deployment/files/complete", {"Bundle": found.digest}))
    for text in found.left_out:
        session.output.log(f"{name}: left out: {text}")
    if sender.sent > MIB:
        total = found.bundle.size  # without the list of entries, which is sent, too
        session.output.log(
            f"uploaded {name}: {min(sender.sent, total) / MIB:.1f} of {total / MIB:.1f} MiB were new"
        )
    return found


class Sender:
    """Sends the chunks that the site lacks, with several requests at a time."""

    def __init__(self, session: Session, progress: Progress) -> None:
        self.sent = 0
        self._session = session
        self._progress = progress
        self._held: dict[str, bytes] = {}
        self._size = 0
        self._group_numbers = count()
        # These groups are sent without a question: the site has lacked the one before them completely.
        self._unasked = range(0)
        self._threads = ThreadPoolExecutor(AT_ONCE, thread_name_prefix="upload")
        self._running: deque[Future[int]] = deque()

    def __enter__(self) -> None:
        """Begin a block, at whose end all chunks have been sent."""

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None:
                self._send()
                while self._running:
                    self._wait()
        finally:
            self._threads.shutdown(cancel_futures=True)

    def take(self, digest: str, data: bytes) -> None:
        """Send a chunk, unless the site has it."""
        if digest not in self._held:
            self._held[digest] = data
            self._size += len(data)
        if self._size >= GROUP_BYTES:
            self._send()

    def _send(self) -> None:
        while len(self._running) > AT_ONCE:
            self._wait()
        if self._held:
            self._running.append(self._threads.submit(self._group, next(self._group_numbers), self._held))
        self._held, self._size = {}, 0

    def _wait(self) -> None:
        self.sent += self._running.popleft().result()

    def _missing(self, number: int, group: dict[str, bytes]) -> list[str]:
        """Return the chunks to send. While the site has none of them, it is asked less and less often."""
        if number in self._unasked:
            return list(group)
        answer = patiently(
            lambda: self._session.call("/dms/node/deployment/files/missing", {"Parts": list(group)})
        )
        found: list[str] = answer["Missing"]
        skipped = min(2 * len(self._unasked) + 1, UNASKED_MAX) if len(found) == len(group) else 0
        self._unasked = range(number + 1, number + 1 + skipped)
        return found

    def _group(self, number: int, group: dict[str, bytes]) -> int:
        missing = {digest: len(group[digest]) for digest in self._missing(number, group)}
        self._progress.add(sum(map(len, group.values())) - sum(missing.values()))
        if missing:
            size = sum(missing.values()) + 4 * len(missing)

            def send() -> None:
                body = (
                    piece
                    for digest in missing
                    for piece in (encode_length_prefix(group[digest]), group[digest])
                )
                self._session.client.carry("/dms/node/deployment/files/add", body=body, size=size).close()

            patiently(send)
            self._progress.add(sum(missing.values()))
        return sum(missing.values())
