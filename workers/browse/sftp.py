"""Serves the files of a `Tree` by SFTP version 3, with those extensions of OpenSSH that scp and sshfs use.

The image needs no program for it. The protocol is draft-ietf-secsh-filexfer-02; OpenSSH's file PROTOCOL has the rest.
"""

import errno
import fcntl
import itertools
import os
import posixpath
import stat
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import IO, Final

from workers.browse.account import read_account_table
from workers.browse.space import Space
from workers.browse.tree import FOLDER, LINKS_MAX, MODE_BITS, FileOperationError, FolderEntry, Tree

INIT, VERSION, STATUS, HANDLE, DATA, NAME, ATTRS, EXTENDED, EXTENDED_REPLY = 1, 2, *range(101, 106), 200, 201
OK, EOF, NO_SUCH_FILE, DENIED, FAILURE, BAD_MESSAGE, UNSUPPORTED = *range(6), 8
HAS_SIZE, HAS_OWNER, HAS_MODE, HAS_TIMES = 1, 2, 4, 8
READS, WRITES, APPENDS, CREATES, TRUNCATES, EXCLUSIVE = (1 << bit for bit in range(6))
PACKET_MAX_BYTES: Final = 256 << 10
DATA_MAX_BYTES: Final = PACKET_MAX_BYTES - 1_024
HANDLES_MAX: Final = 512
NAME_MAX_CHARS: Final = 256
NAMES_AT_ONCE: Final = 100
HALF_YEAR_S: Final = 365 * 86_400 // 2
CODES: Final = {
    **dict.fromkeys((errno.ENOENT, errno.ENOTDIR, "no_user"), NO_SUCH_FILE),
    **dict.fromkeys((errno.EACCES, errno.EPERM, errno.EROFS, "closed"), DENIED),
}
# The type of an answer, and what follows its number. None says that all is well.
SftpResponse = tuple[int, bytes] | None


@dataclass(frozen=True, slots=True)
class Attributes:
    """The attributes that a request sets; None leaves one as it is."""

    size: int | None = None
    owner: tuple[int, int] | None = None
    mode: int | None = None
    times: tuple[int, int] | None = None


class SftpRequest:
    """Reads the members of a request in turn. A short one raises `struct.error`."""

    def __init__(self, data: bytes) -> None:
        self._data, self._at = memoryview(data), 0

    def read_number(self, form: str = ">I") -> int:
        """Return the next number."""
        (value,) = struct.unpack_from(form, self._data, self._at)
        self._at += struct.calcsize(form)
        return int(value)

    def read_bytes(self) -> memoryview:
        """Return the next string."""
        size = self.read_number()
        self._at += size
        if self._at > len(self._data):
            raise struct.error("the request ends early")
        return self._data[self._at - size : self._at]

    def read_text(self) -> str:
        """Return the next string as a name."""
        return os.fsdecode(bytes(self.read_bytes()))

    def read_attributes(self) -> Attributes:
        """Return the next attributes. No file gets a setuid or setgid bit: this program may be the machine's root."""
        flags = self.read_number()
        return Attributes(
            self.read_number(">Q") if flags & HAS_SIZE else None,
            (self.read_number(), self.read_number()) if flags & HAS_OWNER else None,
            self.read_number() & MODE_BITS if flags & HAS_MODE else None,
            (self.read_number(), self.read_number()) if flags & HAS_TIMES else None,
        )


class SftpServer:
    """One session. Relative paths begin in `home`, and the files may grow within `space`."""

    def __init__(self, tree: Tree, home: str, space: Space) -> None:
        self._root_tree = self._tree = tree
        self._home = home
        self._space = space
        self._files: set[int] = set()
        self._names: dict[int, Iterator[str]] = {}  # the rest of each open folder
        self._users, self._groups = (
            {int(row[2]): row[0] for row in read_account_table(tree, path)}
            for path in ("/etc/passwd", "/etc/group")
        )
        self._extensions: dict[str, tuple[bytes, Callable[[SftpRequest], SftpResponse]]] = {
            "posix-rename@openssh.com": (b"1", lambda request: self._rename(request, replaces=True)),
            "statvfs@openssh.com": (b"2", self._stat_file_system),
            "hardlink@openssh.com": (b"1", self._hard_link),
            "fsync@openssh.com": (b"1", lambda request: os.fsync(self._read_handle(request))),
            "limits@openssh.com": (b"1", _report_limits),
            "lsetstat@openssh.com": (b"1", self._set_without_following),
            "expand-path@openssh.com": (b"1", self._expand_path),
            "users-groups-by-id@openssh.com": (b"1", self._look_up_names),
            "copy-data": (b"1", self._copy_data),
        }
        self._requests: dict[int, Callable[[SftpRequest], SftpResponse]] = {
            3: self._open,
            4: self._close,
            5: self._read,
            6: self._write,
            7: self._stat_without_following,
            8: lambda request: (ATTRS, _encode_attributes(os.fstat(self._read_handle(request)))),
            9: self._set_by_name,
            10: self._set_by_handle,
            11: self._open_folder,
            12: self._read_folder,
            13: self._remove,
            14: self._make_folder,
            15: self._remove_folder,
            16: lambda request: _encode_name(self._resolve_links(self._read_path(request))),
            17: lambda request: (ATTRS, _encode_attributes(self._require_entry(request).status)),
            18: self._rename,
            19: self._read_link,
            20: self._link,
            EXTENDED: lambda request: self._extensions.get(request.read_text(), (b"", _refuse_unsupported))[
                1
            ](request),
        }

    def serve(self, requests: IO[bytes], responses: IO[bytes]) -> None:
        """Answer requests until they end."""
        while len(head := requests.read(4)) == 4:
            if not 5 <= (size := int.from_bytes(head, "big")) <= PACKET_MAX_BYTES:
                raise FileOperationError("malformed", f"a request of SFTP has {size} bytes")
            if len(data := requests.read(size)) < size:
                return
            request = SftpRequest(data)
            kind, number = request.read_number(">B"), request.read_number()
            if kind == INIT:
                offered = (
                    _encode_string(name.encode()) + _encode_string(extension[0])
                    for name, extension in self._extensions.items()
                )
                kind, number, body = VERSION, 3, b"".join(offered)
            else:
                kind, body = self._dispatch(kind, request)
            responses.writelines((struct.pack(">IBI", len(body) + 5, kind, number), body))
            responses.flush()

    def _dispatch(self, kind: int, request: SftpRequest) -> tuple[int, bytes]:
        try:
            with self._root_tree.duplicate() as self._tree:
                return self._requests.get(kind, _refuse_unsupported)(request) or _encode_status(OK, "")
        except FileOperationError as error:
            if error.code == "not_found":  # the client adds the path
                return _encode_status(NO_SUCH_FILE, "No such file")
            return _encode_status(CODES.get(error.code, FAILURE), str(error))
        except OSError as error:
            return _encode_status(CODES.get(error.errno or 0, FAILURE), error.strerror or "")
        except (struct.error, ValueError, OverflowError) as error:
            return _encode_status(BAD_MESSAGE, str(error))

    def _read_path(self, request: SftpRequest) -> str:
        return posixpath.join(self._home, request.read_text())

    def _resolve_links(self, path: str) -> str:
        """Return an absolute path without links and dots. Only its last step may be missing."""
        self._tree.resolve(path)
        resolved, steps, links = "/", path.split("/"), 0
        while steps:
            candidate = posixpath.normpath(posixpath.join(resolved, steps.pop(0)))
            with self._root_tree.duplicate() as tree:
                entry = tree.resolve(candidate, follow=False)
                if entry.kind != "link":
                    resolved = candidate
                    continue
                target = os.readlink(entry.name, dir_fd=entry.folder)  # noqa: PTH115
            if (links := links + 1) > LINKS_MAX:  # the workload may change them meanwhile
                raise FileOperationError("not_found", f"{path} leads through too many links")
            if target.startswith("/"):
                resolved = "/"
            steps[:0] = target.split("/")
        return resolved

    def _expand_path(self, request: SftpRequest) -> SftpResponse:
        path, home = request.read_text(), self._home
        if path.startswith("~"):
            user, _, path = path[1:].partition("/")
            homes = {row[0]: row[5] for row in read_account_table(self._tree, "/etc/passwd") if row[5:]} | {
                "": home
            }
            if user not in homes:
                raise FileOperationError("no_user", "no such user")
            path, home = path.lstrip("/"), homes[user]
        return _encode_name(self._resolve_links(posixpath.join(home, path)))

    def _look_up_names(self, request: SftpRequest) -> SftpResponse:
        response = b""
        for names in (self._users, self._groups):
            ids = struct.iter_unpack(">I", request.read_bytes())
            response += _encode_string(
                _encode_texts(*(names.get(number, "")[:NAME_MAX_CHARS] for (number,) in ids))
            )
        return EXTENDED_REPLY, response

    def _require_entry(self, request: SftpRequest, *, follow: bool = True) -> FolderEntry:
        path = self._read_path(request)
        entry = self._tree.require_entry(path, follow=follow)
        _require_folder_for_slash(path, entry)
        return entry

    def _stat_without_following(self, request: SftpRequest) -> SftpResponse:
        path = self._read_path(request)
        entry = self._tree.require_entry(path, follow=path.endswith("/"))
        _require_folder_for_slash(path, entry)
        return ATTRS, _encode_attributes(entry.status)

    def _resolve_new_entry(self, request: SftpRequest) -> FolderEntry:
        return self._tree.resolve(self._read_path(request), follow=False)

    def _read_handle(self, request: SftpRequest) -> int:
        if (handle := int.from_bytes(request.read_bytes(), "big")) not in self._files:
            raise FileOperationError("failed", "no such file is open")
        return handle

    def _register_handle(self, handle: int) -> SftpResponse:
        if len(self._files) >= HANDLES_MAX:
            os.close(handle)
            raise FileOperationError("failed", f"{HANDLES_MAX} files are open")
        self._files.add(handle)
        return HANDLE, _encode_string(handle.to_bytes(4, "big"))

    def _open(self, request: SftpRequest) -> SftpResponse:
        path, wanted, mode = self._read_path(request), request.read_number(), request.read_attributes().mode
        place = self._tree.resolve(path) if wanted & CREATES else self._tree.require_entry(path)
        if path.endswith("/"):
            raise FileOperationError("not_a_file", f"{path} names a folder")
        flags = {WRITES: os.O_WRONLY, READS | WRITES: os.O_RDWR}.get(wanted & (READS | WRITES), os.O_RDONLY)
        flags |= (os.O_APPEND if wanted & APPENDS else 0) | (os.O_TRUNC if wanted & TRUNCATES else 0)
        if place.status is None or wanted & EXCLUSIVE:
            self._space.take_entry(place.folder)
            flags |= os.O_CREAT | os.O_EXCL
            return self._register_handle(
                os.open(place.name, flags, 0o666 if mode is None else mode, dir_fd=place.folder)
            )
        if place.kind != "file":
            raise FileOperationError("not_a_file", f"{path} is no file")
        self._tree.require_readable(place, path)
        response = self._register_handle(place.open(flags))
        self._space.release(place.status.st_size if wanted & TRUNCATES else 0)
        return response

    def _close(self, request: SftpRequest) -> None:
        self._files.remove(handle := self._read_handle(request))
        self._names.pop(handle, None)
        os.close(handle)

    def _read(self, request: SftpRequest) -> SftpResponse:
        handle, offset = self._read_handle(request), request.read_number(">Q")
        data = os.pread(handle, min(request.read_number(), DATA_MAX_BYTES), offset)
        return (DATA, _encode_string(data)) if data else _encode_status(EOF, "")

    def _write(self, request: SftpRequest) -> None:
        self._write_at(self._read_handle(request), request.read_number(">Q"), request.read_bytes())

    def _copy_data(self, request: SftpRequest) -> None:
        source, start, length = (
            self._read_handle(request),
            request.read_number(">Q"),
            request.read_number(">Q"),
        )
        target, offset = self._read_handle(request), request.read_number(">Q")
        if os.path.sameopenfile(source, target):
            raise FileOperationError("failed", "a file cannot be copied onto itself")
        end = start + length if length else os.fstat(source).st_size
        while start < end and (data := os.pread(source, min(end - start, DATA_MAX_BYTES), start)):
            self._write_at(target, offset, memoryview(data))
            start, offset = start + len(data), offset + len(data)

    def _write_at(self, handle: int, offset: int, data: memoryview) -> None:
        self._space.take(_estimate_growth(handle, offset, len(data)), handle)
        while data:
            written = os.pwrite(handle, data, offset)
            offset, data = offset + written, data[written:]

    def _set_by_name(self, request: SftpRequest) -> None:
        with self._require_entry(request).pin() as path:
            self._set_attributes(path, request.read_attributes())

    def _set_by_handle(self, request: SftpRequest) -> None:
        handle, wanted = self._read_handle(request), request.read_attributes()
        if wanted.size is not None:
            # scp truncates a read-only file that it has just written. Only the open handle still may do that.
            self._truncate(handle, wanted.size)
        self._set_attributes(f"/proc/self/fd/{handle}", replace(wanted, size=None))

    def _set_without_following(self, request: SftpRequest) -> None:
        entry, wanted = self._require_entry(request, follow=False), request.read_attributes()
        if entry.kind != "link":
            with entry.pin() as path:
                self._set_attributes(path, wanted)
            return
        if wanted.size is not None or wanted.mode is not None:
            raise FileOperationError("failed", "a link has no size or mode to set")
        if wanted.times:
            os.utime(entry.name, wanted.times, dir_fd=entry.folder, follow_symlinks=False)
        if wanted.owner:
            os.chown(entry.name, *wanted.owner, dir_fd=entry.folder, follow_symlinks=False)

    def _set_attributes(self, path: str, wanted: Attributes) -> None:
        if wanted.size is not None:
            self._resize(path, wanted.size)
        if wanted.mode is not None:
            os.chmod(path, wanted.mode)  # noqa: PTH101
        if wanted.times:
            os.utime(path, wanted.times)
        if wanted.owner:
            os.chown(path, *wanted.owner)

    def _resize(self, path: str, size: int) -> None:
        handle = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            self._truncate(handle, size)
        finally:
            os.close(handle)

    def _truncate(self, handle: int, size: int) -> None:
        growth = size - os.fstat(handle).st_size
        self._space.take(max(0, growth), handle)
        os.ftruncate(handle, size)
        self._space.release(max(0, -growth))

    def _open_folder(self, request: SftpRequest) -> SftpResponse:
        place = self._require_entry(request)
        response = self._register_handle(handle := os.open(place.name, FOLDER, dir_fd=place.folder))
        self._names[handle] = iter([".", "..", *os.listdir(handle)])  # noqa: PTH208
        return response

    def _read_folder(self, request: SftpRequest) -> SftpResponse:
        handle, entries = self._read_handle(request), []
        for name in itertools.islice(self._names.get(handle, ()), NAMES_AT_ONCE):
            with suppress(FileNotFoundError):  # it has just been deleted
                above_root = name == ".." and os.path.sameopenfile(handle, self._root_tree.root)
                status = os.lstat("." if above_root else name, dir_fd=handle)
                entries.append(
                    _encode_texts(name, self._format_long_name(name, status)) + _encode_attributes(status)
                )
        return (
            (NAME, struct.pack(">I", len(entries)) + b"".join(entries))
            if entries
            else _encode_status(EOF, "")
        )

    def _format_long_name(self, name: str, status: os.stat_result) -> str:
        """Return the line of `ls -l`, which clients show unchanged."""
        user, group = (
            self._users.get(status.st_uid, status.st_uid),
            self._groups.get(status.st_gid, status.st_gid),
        )
        recent = 0 <= time.time() - status.st_mtime < HALF_YEAR_S
        changed = time.strftime(
            "%b %e %H:%M" if recent else "%b %e  %Y", time.gmtime(_clamp_timestamp(status.st_mtime))
        )
        mode = stat.filemode(status.st_mode)
        return f"{mode} {status.st_nlink:4} {user:<8} {group:<8} {status.st_size:8} {changed} {name}"

    def _remove(self, request: SftpRequest) -> None:
        place = self._require_entry(request, follow=False)
        os.unlink(place.name, dir_fd=place.folder)
        self._space.release(place.status.st_size if place.status and place.status.st_nlink == 1 else 0)

    def _make_folder(self, request: SftpRequest) -> None:
        place, mode = self._resolve_new_entry(request), request.read_attributes().mode
        self._space.take_entry(place.folder)
        os.mkdir(place.name, 0o777 if mode is None else mode, dir_fd=place.folder)

    def _remove_folder(self, request: SftpRequest) -> None:
        place = self._require_entry(request, follow=False)
        os.rmdir(place.name, dir_fd=place.folder)

    def _rename(self, request: SftpRequest, *, replaces: bool = False) -> None:
        old, path = self._require_entry(request, follow=False), self._read_path(request)
        _require_folder_for_slash(path, old)
        new = self._tree.resolve(path, follow=False)
        if new.status and not replaces:
            raise FileOperationError("exists", "the new name exists")
        os.rename(old.name, new.name, src_dir_fd=old.folder, dst_dir_fd=new.folder)
        self._space.release(new.status.st_size if new.status and new.status.st_nlink == 1 else 0)

    def _read_link(self, request: SftpRequest) -> SftpResponse:
        place = self._require_entry(request, follow=False)
        return _encode_name(os.readlink(place.name, dir_fd=place.folder))  # noqa: PTH115

    def _link(self, request: SftpRequest) -> None:
        to, place = (
            request.read_text(),
            self._resolve_new_entry(request),
        )  # OpenSSH has them in this order, and all clients follow it
        self._space.take_entry(place.folder)
        os.symlink(to, place.name, dir_fd=place.folder)  # noqa: PTH211

    def _hard_link(self, request: SftpRequest) -> None:
        old, new = self._require_entry(request, follow=False), self._resolve_new_entry(request)
        os.link(old.name, new.name, src_dir_fd=old.folder, dst_dir_fd=new.folder, follow_symlinks=False)

    def _stat_file_system(self, request: SftpRequest) -> SftpResponse:
        with self._require_entry(request).pin() as path:
            disk = os.statvfs(path)
        free = min(disk.f_bavail, self._space.free_bytes // disk.f_frsize)
        files = (disk.f_files, disk.f_ffree, disk.f_favail)
        numbers = (disk.f_bsize, disk.f_frsize, disk.f_blocks, free, free, *files, 0, 0, disk.f_namemax)
        return EXTENDED_REPLY, struct.pack(">11Q", *numbers)


def _estimate_growth(handle: int, offset: int, length: int) -> int:
    """Return the most that a write adds. An engine may count the size of a file, and a volume counts its blocks."""
    if fcntl.fcntl(handle, fcntl.F_GETFL) & os.O_APPEND:
        return length  # the kernel ignores the offset
    status = os.fstat(handle)
    holes = max(0, status.st_size - status.st_blocks * 512)
    overlap = max(0, min(length, status.st_size - offset))
    return max(0, offset + length - status.st_size) + min(holes, overlap)


def _require_folder_for_slash(path: str, entry: FolderEntry) -> None:
    """Refuse a trailing slash on anything but a folder, as the kernel does. A `Tree` ignores it."""
    if path.endswith("/") and entry.kind != "folder":
        raise FileOperationError("not_found", f"{path} is no folder")


def _report_limits(request: SftpRequest) -> SftpResponse:
    return EXTENDED_REPLY, struct.pack(">4Q", PACKET_MAX_BYTES, DATA_MAX_BYTES, DATA_MAX_BYTES, HANDLES_MAX)


def _refuse_unsupported(request: SftpRequest) -> SftpResponse:
    return _encode_status(UNSUPPORTED, "this server does not know the request")


def _encode_string(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


def _encode_texts(*texts: str) -> bytes:
    return b"".join(_encode_string(os.fsencode(text)) for text in texts)


def _encode_status(code: int, text: str) -> tuple[int, bytes]:
    return STATUS, struct.pack(">I", code) + _encode_texts(text, "en")


def _encode_name(name: str) -> SftpResponse:
    return NAME, struct.pack(">I", 1) + _encode_texts(name, name) + struct.pack(">I", 0)


def _encode_attributes(status: os.stat_result | None) -> bytes:
    assert status is not None
    times = (_clamp_timestamp(status.st_atime), _clamp_timestamp(status.st_mtime))
    flags = HAS_SIZE | HAS_OWNER | HAS_MODE | HAS_TIMES
    return struct.pack(">IQ5I", flags, status.st_size, status.st_uid, status.st_gid, status.st_mode, *times)


def _clamp_timestamp(moment: float) -> int:
    return max(0, min(int(moment), (1 << 32) - 1))
