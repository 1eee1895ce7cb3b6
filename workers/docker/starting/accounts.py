"""Gives the user of a job an account if the image has none for it, as after `--user 1000`.

Without one, HOME is `/`, which that user cannot write to, and programs that ask for the user's name fail.
"""

import io
import tarfile
from pathlib import PurePosixPath
from typing import Final

from workers.docker.engine import Engine
from workers.docker.job_init.program import ADDED_HOME
from workers.docker.rules.container import resolve_user_ids
from workers.docker.starting.initial_files import read_container_file
from workers.executors.order import ExecutionRequest

PASSWD: Final = PurePosixPath("/etc/passwd")


def add_missing_account(engine: Engine, request: ExecutionRequest, container: str, user: str) -> None:
    """Add an account to a container that has not started. The engine takes HOME from it, also for `exec`."""
    name = user.partition(":")[0]
    is_mounted = any(PASSWD.is_relative_to(mount.destination) for mount in request.mounts)
    if not (name.isascii() and name.isdecimal() and int(name)) or is_mounted or request.workload.read_only:
        return
    with engine.translate_errors("adding an account for its user"):
        accounts = b"".join(read_container_file(engine, container, str(PASSWD)) or ()).splitlines()
        uid, gid = resolve_user_ids(user, "")
        if not any(account.split(b":")[2:3] == [b"%d" % uid] for account in accounts):
            accounts.append(b"user%d:x:%d:%d::%s:/bin/sh" % (uid, uid, gid, ADDED_HOME))
            engine.client().put_archive(container, "/", _pack_account(b"\n".join(accounts) + b"\n", uid, gid))


def _pack_account(passwd: bytes, uid: int, gid: int) -> bytes:
    """Return a tar archive to unpack at `/`, with the new /etc/passwd and the home folder."""
    file = tarfile.TarInfo(str(PASSWD.relative_to("/")))
    file.size = len(passwd)
    home = tarfile.TarInfo(ADDED_HOME.decode().lstrip("/"))
    home.type, home.mode, home.uid, home.gid = tarfile.DIRTYPE, 0o755, uid, gid
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        tar.addfile(file, io.BytesIO(passwd))
        tar.addfile(home)
    return buffer.getvalue()
