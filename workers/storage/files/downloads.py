"""Downloads the files that ensembles name by their address and checksum, once for all workloads of this machine.

They lie beside the uploaded files that belong to the node itself: `web/<checksum>`. An interrupted download continues
where it ended, also after a restart of the worker.
"""

from __future__ import annotations

import hashlib
import os
import time
from collections.abc import Callable
from pathlib import Path

import httpcore

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.machine.rules.quantities import format_byte_size
from node.workers.locks import hold_file_lock_when_free
from node.workers.stopping import raise_if_stopping, sleep_unless_stopping
from workers.storage.files.store import Store
from workers.storage.files.web import header, opened

CHUNK_BYTES = 1 << 20
PAUSE_S = 1.0
FAULTS = (httpcore.NetworkError, httpcore.TimeoutException, httpcore.ProtocolError)


def downloaded(
    store: Store,
    url: str,
    checksum: str,
    *,
    say: Callable[[str], None] = lambda text: None,
    stopped: Callable[[], bool] = lambda: False,
    too_large: Callable[[int], str] = lambda bytes_: "",
    demand: Callable[[int], None] = lambda bytes_: None,
) -> Path:
    """Return the file with this checksum, from `url` if it is not here yet. Raise Refusal if that is impossible.

    `too_large` says why so many more bytes have no room. `demand` raises Refusal if the file may not have this size.
    """

    def room(size: int, have: int) -> None:
        demand(size)
        _demand_room(size, have, too_large)

    def wait_for_other_download() -> None:
        _demand_wanted(stopped)
        say("waiting for the same download of another workload")
        sleep_unless_stopping(PAUSE_S)

    place = store.web / checksum.replace(":", "-")
    place.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with hold_file_lock_when_free(place.with_name(f"{place.name}.lock"), wait_for_other_download):
        if not place.exists():
            part = place.with_name(f"{place.name}.part")
            _whole(url, part, say, stopped, room)
            say("checking the checksum")
            _demand(checksum, part, url)
            part.chmod(0o644)  # QEMU and the users of containers are others than the site
            part.rename(place)
        os.utime(place)  # the last use
    return place


def _whole(
    url: str,
    part: Path,
    say: Callable[[str], None],
    stopped: Callable[[], bool],
    room: Callable[[int, int], None],
) -> None:
    """Download until the file is complete. A server that does not answer is asked again for a while."""
    until = time.monotonic() + NUMBERS.files_lost_s
    while True:
        before = _size(part)
        try:
            if _more(url, part, say, stopped, room):
                return
            fault = ""
        except FAULTS as error:
            fault = str(error) or type(error).__name__
        _demand_wanted(stopped)
        if _size(part) > before:
            until = time.monotonic() + NUMBERS.files_lost_s
        elif time.monotonic() > until:
            raise Refusal("download_failed", f"{url[:300]} cannot be downloaded: {fault}", status=502)
        say(f"trying again to download {url[:200]}: {fault}"[:300])
        sleep_unless_stopping(PAUSE_S)


def _more(
    url: str,
    part: Path,
    say: Callable[[str], None],
    stopped: Callable[[], bool],
    room: Callable[[int, int], None],
) -> bool:
    """Download what is missing. Return False if the server must be asked again."""
    have = _size(part)
    # A compressed answer would have another length and another checksum.
    asked = {"Accept-Encoding": "identity"} | ({"Range": f"bytes={have}-"} if have else {})
    with opened(url, asked) as answer:
        if answer.status == 416:
            # The server has no more than what is here: all of it, or another file.
            whole = header(answer, "content-range").rpartition("/")[2] == str(have)
            if not whole:
                part.unlink()
            return whole
        if answer.status >= 500 or answer.status in (408, 429):
            raise httpcore.RemoteProtocolError(f"the server answers {answer.status}")
        if answer.status not in (200, 206):
            raise Refusal("download_failed", f"{url[:300]}: the server answers {answer.status}", status=502)
        if answer.status == 200:
            have = 0
        length = header(answer, "content-length")
        total = have + int(length) if length.isdecimal() else 0
        room(total, have)
        with part.open("ab" if have else "wb") as file:
            told = time.monotonic()
            for chunk in answer.iter_stream():
                file.write(chunk)
                have += len(chunk)
                if time.monotonic() - told > PAUSE_S:
                    told = time.monotonic()
                    _demand_wanted(stopped)
                    room(have, have)
                    say(f"downloading: {have >> 20} of {total >> 20 or '?'} MiB")
    raise_if_stopping()  # without a length, a connection that was cut looks like the end of the file
    room(have, have)
    return True


def _demand_room(size: int, have: int, too_large: Callable[[int], str]) -> None:
    """Raise Refusal if a file of this size is too large. `have`: what is on the disk already."""
    most = NUMBERS.files_max_bytes
    if size > most:
        raise Refusal("download_failed", f"the file has more than {format_byte_size(most)}", status=413)
    if size > have and (why := too_large(size - have)):
        raise Refusal("download_failed", why, status=507)


def _demand_wanted(stopped: Callable[[], bool]) -> None:
    raise_if_stopping()
    if stopped():
        raise Refusal("stopped", "it was stopped before the download had ended")


def _demand(checksum: str, part: Path, url: str) -> None:
    """Raise Refusal, and delete the file, if it has another checksum."""
    kind, _, wanted = checksum.partition(":")
    digest = hashlib.new(kind)
    with part.open("rb") as file:
        while chunk := file.read(CHUNK_BYTES):
            raise_if_stopping()
            digest.update(chunk)
    found = digest.hexdigest()
    if found != wanted:
        part.unlink()
        raise Refusal(
            "wrong_checksum",
            f"{url[:300]} has the checksum {kind}:{found}, not {wanted[:16]}..",
            status=409,
            hint="compare it with the publisher's list; the address may lead to a newer file",
        )


def _size(part: Path) -> int:
    try:
        return part.stat().st_size
    except FileNotFoundError:
        return 0
