"""Writes the files of any source into a folder: resumes them, verifies them, and protects what is already there."""

import fcntl
import filecmp
import hashlib
import os
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

TIMEOUT_S: Final = 60.0
TRIES: Final = 5
RETRY_STATUSES: Final = (429, 500, 502, 503, 504)
PARALLEL_FILES: Final = 8
NAMES_SHOWN: Final = 5
# Leaves space for the suffixes of a partial file within the 255 bytes of a name.
PARTIAL_NAME_MAX: Final = 240
# An extended attribute adds no file to the user's data, and goes away with its file.
RECEIPT_ATTRIBUTE: Final = "user.dms.fill"
# No thread may inherit the owner of a new folder before that has its own.
_FOLDERS_LOCK: Final = threading.Lock()


class DownloadError(Exception):
    """The download cannot be completed."""


class TransientDownloadError(DownloadError):
    """A failure after which another try may succeed."""


class ResponseBody(NamedTuple):
    """A response: the content of one `version` of a file, from `offset` on."""

    offset: int
    version: str
    chunks: Iterable[bytes]
    file_size: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteFile:
    """A file of a source. `origin` is the same for all its versions.

    `request` takes an offset and the version of the bytes before it. It answers from 0 if it cannot continue them.
    """

    path: str
    origin: str
    request: Callable[[int, str], AbstractContextManager[ResponseBody]]
    version: str = ""
    size: int | None = None
    sha256: str = ""
    modified: int | None = None


class Receipt(NamedTuple):
    """Where a file came from, and its size and time then. It has hashes, because an address may contain a token."""

    origin: str
    version: str
    stamp: str


def download_files(
    files: Sequence[RemoteFile], folder: Path, include: Sequence[str], *, overwrite: bool
) -> None:
    """Download the files that match `include`. Conflicts that the sizes reveal are refused before any is written."""
    downloads = [Download(file, folder, overwrite=overwrite) for file in _select_files(files, include)]
    if conflicts := [
        download.remote.path for download in downloads if download.has_conflict(download.remote.size)
    ]:
        raise _conflict_error(conflicts)
    with ThreadPoolExecutor(PARALLEL_FILES) as pool:
        list(pool.map(Download.run, downloads))


def _select_files(files: Sequence[RemoteFile], include: Sequence[str]) -> Sequence[RemoteFile]:
    if not files:
        raise DownloadError("it has no files")
    if not include:
        return files
    paths = [file.path for file in files]
    selected: set[str] = set()
    for pattern in include:
        glob = f"{pattern}*" if pattern.endswith("/") else pattern
        matches = [path for path in paths if fnmatch(path, glob)]
        if not matches:
            print(f"warning: --include {pattern!r} matches no file")
        selected.update(matches)
    if not selected:
        raise DownloadError(
            f"--include matches no file (it is case-sensitive); the source has {_list_names(paths)}"
        )
    return [file for file in files if file.path in selected]


class Download:
    """One file. It grows under a hidden name, beside a note of its origin and version, until it is complete."""

    def __init__(self, remote: RemoteFile, folder: Path, *, overwrite: bool) -> None:
        steps = [step for step in remote.path.split("/") if step not in ("", ".")]
        if not steps or ".." in steps:
            raise DownloadError(f"{remote.path!r} leads out of the folder")
        self.remote = remote
        self._overwrite = overwrite
        self._origin = _hash_text(remote.origin)
        self._target = folder.joinpath(*steps)
        name = self._target.name
        if len(os.fsencode(name)) > PARTIAL_NAME_MAX:
            name = _hash_text(name)
        self._partial = self._target.with_name(f".{name}.part")
        self._note = self._target.with_name(f".{name}.part-of")

    def has_conflict(self, size: int | None) -> bool:
        """Say whether a download of this size is certain to differ from a file that must stay."""
        if not os.path.lexists(self._target) or self._may_replace():
            return False
        return not self._target.is_file() or size not in (None, self._target.stat().st_size)

    def run(self) -> None:
        """Download the file, unless the folder has this version already."""
        if self._target.is_dir():
            raise DownloadError(f"{self.remote.path!r} is a folder in the volume; choose another NAME:/PATH")
        if self._is_current():
            return
        _make_folders(self._target.parent)
        with self._partial.open("ab") as partial:
            try:
                fcntl.flock(partial, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise DownloadError(
                    f"another download is writing {self.remote.path!r}; wait for its end"
                ) from None
            try:
                self._receive_with_retries(partial)
            except Exception:
                if not self._partial.stat().st_size:
                    self._discard_partial()
                raise
            self._install()

    def _may_replace(self) -> bool:
        receipt = _read_receipt(self._target)
        if receipt and (receipt.origin, receipt.stamp) == (self._origin, _read_stamp(self._target)):
            return True  # an earlier download of the same source, which nobody has edited
        return self._overwrite

    def _is_current(self) -> bool:
        if not self._target.is_file():
            return False
        remote, status, receipt = self.remote, self._target.stat(), _read_receipt(self._target)
        if remote.version and receipt == self._make_receipt(self._target):
            return True
        if remote.sha256:
            return remote.size in (None, status.st_size) and _hash_file(self._target) == remote.sha256
        # Release 0.4 wrote no receipts, and a copy of a volume drops them.
        return receipt is None and (status.st_size, status.st_mtime) == (remote.size, remote.modified)

    def _make_receipt(self, file: Path) -> Receipt:
        return Receipt(self._origin, _hash_text(self.remote.version), _read_stamp(file))

    def _receive_with_retries(self, partial: BinaryIO) -> None:
        """Give up only after several tries in a row that got no further."""
        failures = furthest = 0
        while True:
            try:
                self._receive(partial)
            except TransientDownloadError as error:
                size = self._partial.stat().st_size
                failures = 0 if size > furthest else failures + 1
                furthest = max(furthest, size)
                if failures == TRIES:
                    raise
                print(f"{self.remote.path!r}: {error}; continuing")
                time.sleep(failures)
            else:
                return

    def _receive(self, partial: BinaryIO) -> None:
        offset, version = self._find_resume_point()
        with self.remote.request(offset, version) as body:
            size = body.file_size if self.remote.size is None else self.remote.size
            if self.has_conflict(size):
                raise _conflict_error([self.remote.path])
            if body.offset > offset:
                raise DownloadError(
                    f"the server sends {self.remote.path!r} from byte {body.offset}, not {offset}"
                )
            partial.truncate(body.offset)
            self._note.write_text(f"{self._origin} {self.remote.version or body.version}")
            for chunk in body.chunks:
                partial.write(chunk)
                partial.flush()
        if size not in (None, received := self._partial.stat().st_size):
            raise TransientDownloadError(f"{received:,} of {size:,} bytes have arrived")

    def _find_resume_point(self) -> tuple[int, str]:
        with suppress(FileNotFoundError):
            origin, _, version = self._note.read_text().partition(" ")
            if origin == self._origin and version and self.remote.version in ("", version):
                # One byte comes twice, because a range that begins at the end is an error.
                return max(0, self._partial.stat().st_size - 1), version
        return 0, ""

    def _install(self) -> None:
        remote = self.remote
        if remote.sha256 and (actual := _hash_file(self._partial)) != remote.sha256:
            self._discard_partial()
            raise DownloadError(f"{remote.path!r} has the SHA-256 {actual}, not {remote.sha256}")
        if not (self._target.is_file() and filecmp.cmp(self._partial, self._target, shallow=False)):
            if os.path.lexists(self._target):
                if not self._may_replace():
                    self._discard_partial()
                    raise _conflict_error([remote.path])
                print(f"replacing {remote.path!r}")
            if remote.modified is not None:
                os.utime(self._partial, (remote.modified, remote.modified))
            _inherit_owner(self._partial)
            self._partial.replace(self._target)
        with suppress(OSError):  # without extended attributes, the next version needs --overwrite
            os.setxattr(self._target, RECEIPT_ATTRIBUTE, " ".join(self._make_receipt(self._target)).encode())
        self._discard_partial()

    def _discard_partial(self) -> None:
        self._note.unlink(missing_ok=True)
        self._partial.unlink(missing_ok=True)


def _conflict_error(paths: Sequence[str]) -> DownloadError:
    return DownloadError(
        f"the volume already has {_list_names(paths)} with other content; "
        "choose another folder with NAME:/PATH, or give --overwrite"
    )


def _list_names(paths: Sequence[str]) -> str:
    names = ", ".join(map(repr, paths[:NAMES_SHOWN]))
    return f"{names} and {len(paths) - NAMES_SHOWN:,} more" if paths[NAMES_SHOWN:] else names


def _make_folders(folder: Path) -> None:
    with _FOLDERS_LOCK:
        for path in (*reversed(folder.parents), folder):
            if not path.is_dir():
                path.mkdir(exist_ok=True)
                _inherit_owner(path)


def _inherit_owner(path: Path) -> None:
    parent = path.parent.stat()
    with suppress(PermissionError):  # only root gives files away
        os.chown(path, parent.st_uid, parent.st_gid)


def _read_receipt(file: Path) -> Receipt | None:
    try:
        origin, version, stamp = os.getxattr(file, RECEIPT_ATTRIBUTE).decode().split()
    except OSError, ValueError:
        return None
    return Receipt(origin, version, stamp)


def _read_stamp(file: Path) -> str:
    status = file.stat()
    return f"{status.st_size:x}.{status.st_mtime_ns:x}"


def _hash_text(text: str) -> str:
    # Short, so that a receipt fits into the inode and takes no block of its own.
    return hashlib.sha256(os.fsencode(text)).hexdigest()[:14]


def _hash_file(file: Path) -> str:
    with file.open("rb") as content:
        return hashlib.file_digest(content, "sha256").hexdigest()
