"""Puts the `keys` of an allocation into its container before the start.

An SSH key without `dest` may log in: it becomes a line of the `authorized_keys` of the container's user. Every other
key is a file that only this user can read.

In a volume, `authorized_keys` outlives the container. So each added line ends with the name of its service, and the
next container can tell a former key from one that a person has added.
"""

import io
import posixpath
import re
import tarfile
import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial

from deployments.ensemble.model import KeySpec
from workers.executors.order import ArchiveFactory, ContainerView

SSH = "ssh"
# Programs refuse keys in folders that others may enter.
PRIVATE_FOLDERS = frozenset({".ssh", ".gnupg"})
MARKED_LINE = re.compile(r".* dms:(\S+)")
Key = tuple[str, str, bytes]


def build_key_copies(
    keys: Iterable[KeySpec], values: Mapping[str, bytes], service: str, other_services: Collection[str] = ()
) -> tuple[tuple[str, ArchiveFactory], ...]:
    """Return what puts the keys into a container and removes former ones. Those of `other_services` stay."""
    key_files = [
        (key.type, key.dest, values[key.secret] if key.secret else key.file.encode())
        for key in keys
        # Earlier releases accepted the path of a file, which no node can read.
        if key.secret or len(key.file.split()) > 1
    ]
    return ((SSH, partial(_build_archive, key_files, service, other_services)),)


def _build_archive(
    keys: list[Key], service: str, other_services: Collection[str], inside: ContainerView
) -> Iterator[bytes]:
    """Return a tar archive to unpack at `/`.

    The engine cannot read from a container while it unpacks an archive there. So this reads everything first.
    """
    passwd = b"".join(inside.read("/etc/passwd") or ()).decode(errors="replace")
    home = resolve_user_home(inside.user[0], passwd)
    logins = posixpath.join(home, ".ssh", "authorized_keys")
    files = {posixpath.normpath(place): data for _, place, data in keys if place}
    wanted = [
        line.strip() for _, place, data in keys if not place for line in data.splitlines() if line.strip()
    ]
    if wanted or logins not in files:
        existing = b"".join(inside.read(logins) or ()).splitlines()
        # Earlier releases wrote the wanted lines without a mark.
        lines = [line for line in existing if line.strip() not in wanted and _is_kept(line, other_services)]
        if wanted or lines != existing:
            lines += [line + f" dms:{service}".encode() for line in wanted]
            files[logins] = b"".join(line + b"\n" for line in lines)
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        folders = {posixpath.dirname(place) for place in files}
        for folder in sorted(path for path in folders if posixpath.basename(path) in PRIVATE_FOLDERS):
            entry = _build_tar_entry(folder, inside, 0o700)
            entry.type = tarfile.DIRTYPE
            archive.addfile(entry)
        for place, data in files.items():
            entry = _build_tar_entry(place, inside, 0o600)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return iter((buffer.getvalue(),))


def _is_kept(line: bytes, other_services: Collection[str]) -> bool:
    marked = MARKED_LINE.fullmatch(line.decode(errors="replace"))
    return marked is None or marked[1] in other_services


def _build_tar_entry(place: str, inside: ContainerView, mode: int) -> tarfile.TarInfo:
    entry = tarfile.TarInfo(place.strip("/"))
    entry.mode, entry.mtime = mode, int(time.time())
    entry.uid, entry.gid = inside.user
    return entry


def resolve_user_home(uid: int, passwd: str) -> str:
    """Return the home of a user by the container's /etc/passwd; else /root for root, and / for others."""
    rows = [row.split(":") for row in passwd.splitlines()]
    home = next(
        (row[5] for row in rows if len(row) > 5 and row[2] == str(uid) and row[5].startswith("/")), ""
    )
    return home or ("/" if uid else "/root")
