"""Folders with everything that a volume may have, and what must be equal in their copies."""

import hashlib
import os
import random
import stat
from contextlib import suppress
from pathlib import Path

MIB = 1 << 20


def fill_folder(root: Path) -> None:
    """Put files of several owners, links, odd names and a sparse file into a folder."""
    (root / "empty").mkdir(parents=True)
    (root / "db").mkdir()
    (root / "db" / "table").write_bytes(random.Random(1).randbytes(3 * MIB + 17))
    (root / "db" / "nothing").touch()
    os.link(root / "db" / "table", root / "same table")
    (root / "outside").symlink_to("/etc/passwd")
    (root / "nowhere").symlink_to(os.fsdecode(b"../\xff"))
    os.mkfifo(root / "pipe")
    for name in (b"-rf", b"a\nb", b"\xff\xfe", "grüß 😀".encode(), b"x" * 255, b"db.old", b"db-old"):
        (root / os.fsdecode(name)).write_bytes(name)
    with (root / "sparse").open("wb") as file:
        file.seek(40 * MIB)
        file.write(b"island")
        file.truncate(64 * MIB)
    (root / "db" / "table").chmod(0o400)
    (root / "empty").chmod(0o2775)
    (root / "db").chmod(0o500)
    if os.geteuid() == 0:
        for path in (root, root / "db", root / "db" / "table", root / "outside"):
            os.chown(path, 999, 70_000, follow_symlinks=False)
    os.utime(root / "db" / "table", ns=(0, 1_234_567_890_123_456_789))
    os.utime(root / "outside", ns=(0, 10**18), follow_symlinks=False)


def describe_folder(root: Path) -> dict[str, tuple[object, ...]]:
    """Return the type, mode, owner, time and content of each name in a folder, and which names are one file."""
    paths = [root]
    for folder, folders, files in os.walk(root):
        paths += [Path(folder, name) for name in (*folders, *files)]
    found, first = {}, dict[int, str]()
    for path in sorted(paths):
        status, name = path.lstat(), str(path.relative_to(root))
        content = (
            _content(path) if stat.S_ISREG(status.st_mode) else path.is_symlink() and str(path.readlink())
        )
        same = first.setdefault(status.st_ino, name)
        found[name] = (oct(status.st_mode), status.st_uid, status.st_gid, status.st_mtime_ns, content, same)
    return found


def _content(path: Path) -> tuple[int, str]:
    digest, zeros = hashlib.sha256(), bytes(MIB)
    with path.open("rb") as file:
        while data := file.read(MIB):
            if data != zeros:
                digest.update(b"%d " % file.tell() + data)
        return file.tell(), digest.hexdigest()


def find_files_containing(text: str, *roots: Path) -> list[Path]:
    """The files below the roots that hold the text. A running site removes files while they are read."""
    found = []
    for path in (path for root in roots for path in root.rglob("*")):
        with suppress(FileNotFoundError):
            if path.is_file() and not path.is_symlink() and text.encode() in path.read_bytes():
                found.append(path)
    return found
