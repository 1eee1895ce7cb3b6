"""An archive that a build puts together, to add it to an image or to mount it."""

import hashlib
import posixpath
import tarfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import IO, Final

from deployments.formats.archives import BLOCK, BUFFER_BYTES, END

# An empty file with this before its name deletes the file of that name from an image.
WHITEOUT: Final = ".wh."
# Extended attributes, such as the capabilities of a program, stand behind this in an archive.
ATTRIBUTE: Final = "SCHILY.xattr."
Owner = tuple[int, int]


class LayerWriter:
    """Writes entries to a temporary `file`. `proceed` hears the size so far, and may end the work with an exception."""

    def __init__(self, file: IO[bytes], proceed: Callable[[int], None]) -> None:
        self.size = 0
        self._file, self._proceed = file, proceed
        self._hash = hashlib.sha256()

    @property
    def digest(self) -> str:
        """The hash of all entries without their times, so that a changed time alone builds nothing again."""
        return self._hash.hexdigest()

    def add(self, path: str, entry: tarfile.TarInfo, content: Iterable[bytes] = ()) -> None:
        """Add an entry at an absolute path."""
        entry.name, entry.uname, entry.gname = path.lstrip("/"), "", ""
        # Other records of the archive that it comes from would go before its new name and owner.
        entry.pax_headers = {
            key: text for key, text in entry.pax_headers.items() if key.startswith((ATTRIBUTE, "mtime"))
        }
        self._hash.update(fingerprint_tar_entry(entry))
        self._write(_encode_header(entry))
        for data in content:
            self._hash.update(data)
            self._write(data)
        self._write(bytes(-entry.size % BLOCK))

    def add_below(self, path: str, name: str, entry: tarfile.TarInfo, content: Iterable[bytes]) -> None:
        """Add an entry of a walk whose top comes to `path`. A hard link follows its first name there."""
        if entry.islnk():
            entry.linkname = posixpath.join(path, entry.linkname).lstrip("/")
        self.add(posixpath.join(path, name) if name else path, entry, content)

    def add_file(self, path: str, data: bytes, mode: int, owner: Owner = (0, 0)) -> None:
        """Add a file with this content."""
        self.add(path, build_tar_entry(tarfile.REGTYPE, mode, owner, len(data)), [data])

    def add_folder(self, path: str, mode: int, owner: Owner = (0, 0)) -> None:
        """Add a folder."""
        self.add(path, build_tar_entry(tarfile.DIRTYPE, mode, owner))

    def delete(self, path: str) -> None:
        """Let an image lose a file or folder when it gets this layer."""
        folder, name = posixpath.split(path)
        self.add_file(posixpath.join(folder, WHITEOUT + name), b"", 0o644)

    def iter_chunks(self) -> Iterator[bytes]:
        """Yield the whole archive."""
        self._file.seek(0)
        yield from iter(partial(self._file.read, BUFFER_BYTES), b"")
        yield END

    def _write(self, data: bytes) -> None:
        self.size += self._file.write(data)
        self._proceed(self.size)


def build_tar_entry(kind: bytes, mode: int, owner: Owner = (0, 0), size: int = 0) -> tarfile.TarInfo:
    """Return an entry that has the time of the build."""
    entry = tarfile.TarInfo()
    entry.type, entry.mode, entry.size, entry.mtime = kind, mode, size, int(time.time())
    entry.uid, entry.gid = owner
    return entry


def fingerprint_tar_entry(entry: tarfile.TarInfo) -> bytes:
    """Return all that an entry says, except its time."""
    attributes = sorted(pair for pair in entry.pax_headers.items() if pair[0].startswith(ATTRIBUTE))
    numbers = (entry.mode, entry.uid, entry.gid, entry.size, entry.devmajor, entry.devminor)
    return ascii((entry.name, entry.type, entry.linkname, numbers, attributes)).encode()


def stream_tar_archive(files: Mapping[str, tuple[int, Iterable[bytes]]]) -> Iterator[bytes]:
    """Yield an archive of files, each given with its size and its content."""
    for name, (size, content) in files.items():
        entry = build_tar_entry(tarfile.REGTYPE, 0o644, size=size)
        entry.name = name
        yield _encode_header(entry)
        yield from content
        yield bytes(-size % BLOCK)
    yield END


def _encode_header(entry: tarfile.TarInfo) -> bytes:
    return entry.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
