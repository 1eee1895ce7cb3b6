"""Downloads the files that ensembles name by their address and checksum, once for all workloads of this machine.

They lie beside the uploaded files that belong to the node itself: `web/<checksum>`. An interrupted download continues
where it ended, also after a restart of the worker.
"""

import hashlib
import os
import time
from collections.abc import Callable
from pathlib import Path

import httpcore

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import hold_file_lock_when_free
from capabilities.rules.refusal import Refusal
from node.machines.rules.quantities import format_byte_size, format_mebibytes
from node.workers.progress import ByteProgress
from node.workers.stopping import raise_if_stopping, sleep_unless_stopping
from workers.uploads.store import BundleStore
from workers.uploads.web import get_response_header, open_public_url

CHUNK_BYTES = 1 << 20
PAUSE_S = 1.0
NETWORK_ERRORS = (httpcore.NetworkError, httpcore.TimeoutException, httpcore.ProtocolError)


def ensure_downloaded(
    store: BundleStore,
    url: str,
    checksum: str,
    *,
    report: Callable[[str], None] = lambda text: None,
    stopped: Callable[[], bool] = lambda: False,
    too_large: Callable[[int], str] = lambda bytes_: "",
    validate_size: Callable[[int], None] = lambda bytes_: None,
) -> Path:
    """Return the file with this checksum, from `url` if it is not here yet. Raise Refusal if that is impossible.

    `too_large` says why so many more bytes have no room. `validate_size` raises Refusal if the file may not have this
    size.
    """

    def require_space(size: int, present_bytes: int) -> None:
        validate_size(size)
        _require_space(size, present_bytes, too_large)

    def wait_for_other_download() -> None:
        _require_not_stopped(stopped)
        report(f"waiting for the same download of another workload: {format_mebibytes(_read_size(part))}")
        sleep_unless_stopping(PAUSE_S)

    place = store.downloads_folder / checksum.replace(":", "-")
    part = place.with_name(f"{place.name}.part")
    place.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with hold_file_lock_when_free(place.with_name(f"{place.name}.lock"), wait_for_other_download):
        if not place.exists():
            _download_with_retries(url, part, report, stopped, require_space)
            report("checking the checksum")
            _require_checksum(checksum, part, url, ByteProgress("checking the checksum", report))
            part.chmod(0o644)  # QEMU and the users of containers are others than the site
            part.rename(place)
        os.utime(place)  # the last use
    return place


def _download_with_retries(
    url: str,
    part: Path,
    report: Callable[[str], None],
    stopped: Callable[[], bool],
    require_space: Callable[[int, int], None],
) -> None:
    """Download until the file is complete. A server that does not answer is asked again for a while."""
    deadline = time.monotonic() + NUMBERS.files_lost_s
    while True:
        before = _read_size(part)
        try:
            if _download_remainder(url, part, report, stopped, require_space):
                return
            problem = ""
        except NETWORK_ERRORS as error:
            problem = str(error) or type(error).__name__
        _require_not_stopped(stopped)
        if _read_size(part) > before:
            deadline = time.monotonic() + NUMBERS.files_lost_s
        elif time.monotonic() > deadline:
            raise Refusal("download_failed", f"{url[:300]} cannot be downloaded: {problem}", status=502)
        report(f"trying again to download {url[:200]}: {problem}"[:300])
        sleep_unless_stopping(PAUSE_S)


def _download_remainder(
    url: str,
    part: Path,
    report: Callable[[str], None],
    stopped: Callable[[], bool],
    require_space: Callable[[int, int], None],
) -> bool:
    """Download what is missing. Return False if the server must be asked again."""
    present_bytes = _read_size(part)
    # A compressed answer would have another length and another checksum.
    headers = {"Accept-Encoding": "identity"} | (
        {"Range": f"bytes={present_bytes}-"} if present_bytes else {}
    )
    with open_public_url(url, headers) as response:
        if response.status == 416:
            # The server has no more than what is here: all of it, or another file.
            whole = get_response_header(response, "content-range").rpartition("/")[2] == str(present_bytes)
            if not whole:
                part.unlink()
            return whole
        if response.status >= 500 or response.status in (408, 429):
            raise httpcore.RemoteProtocolError(f"the server answers {response.status}")
        if response.status not in (200, 206):
            raise Refusal("download_failed", f"{url[:300]}: the server answers {response.status}", status=502)
        if response.status == 200:
            present_bytes = 0
        length = get_response_header(response, "content-length")
        total = present_bytes + int(length) if length.isdecimal() else 0
        require_space(total, present_bytes)
        with part.open("ab" if present_bytes else "wb") as file:
            reported_at = time.monotonic()
            for chunk in response.iter_stream():
                file.write(chunk)
                present_bytes += len(chunk)
                if time.monotonic() - reported_at > PAUSE_S:
                    reported_at = time.monotonic()
                    _require_not_stopped(stopped)
                    require_space(present_bytes, present_bytes)
                    report(f"downloading: {present_bytes >> 20} of {total >> 20 or '?'} MiB")
    raise_if_stopping()  # without a length, a connection that was cut looks like the end of the file
    require_space(present_bytes, present_bytes)
    return True


def _require_space(size: int, present_bytes: int, too_large: Callable[[int], str]) -> None:
    """Raise Refusal if a file of this size is too large. `present_bytes`: what is on the disk already."""
    max_bytes = NUMBERS.files_max_bytes
    if size > max_bytes:
        raise Refusal("download_failed", f"the file has more than {format_byte_size(max_bytes)}", status=413)
    if size > present_bytes and (reason := too_large(size - present_bytes)):
        raise Refusal("download_failed", reason, status=507)


def _require_not_stopped(stopped: Callable[[], bool]) -> None:
    raise_if_stopping()
    if stopped():
        raise Refusal("stopped", "it was stopped before the download had ended")


def _require_checksum(checksum: str, part: Path, url: str, progress: ByteProgress) -> None:
    """Raise Refusal, and delete the file, if it has another checksum."""
    kind, _, expected = checksum.partition(":")
    digest = hashlib.new(kind)
    with part.open("rb") as file:
        while chunk := file.read(CHUNK_BYTES):
            raise_if_stopping()
            digest.update(chunk)
            progress.add(len(chunk))
    actual = digest.hexdigest()
    if actual != expected:
        part.unlink()
        raise Refusal(
            "wrong_checksum",
            f"{url[:300]} has the checksum {kind}:{actual}, not {expected[:16]}..",
            status=409,
            hint="compare it with the publisher's list; the address may lead to a newer file",
        )


def _read_size(part: Path) -> int:
    try:
        return part.stat().st_size
    except FileNotFoundError:
        return 0
