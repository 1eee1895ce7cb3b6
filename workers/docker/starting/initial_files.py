"""Puts the provision scripts, the ensemble's files and the user's account into a container before it starts.

An image may have no account for the user, as after `--user 1000`. HOME is then `/`, which that user cannot write to,
and programs that ask for the user's name fail.
"""

import io
import tarfile
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import PurePosixPath
from typing import Final

from docker.errors import NotFound

from deployments.formats.entries import BundleEntry
from node.workers.progress import ByteProgress
from workers.docker.engine import Engine
from workers.docker.host_files import HostPath
from workers.docker.job_init.program import ADDED_HOME
from workers.docker.projects.folder import LentProject
from workers.docker.rules import container as container_rules
from workers.docker.rules.container import resolve_user_ids
from workers.executors.order import ContainerView, ExecutionRequest

PASSWD: Final = PurePosixPath("/etc/passwd")


def put_initial_files(
    engine: Engine, request: ExecutionRequest, container: str, project: LentProject | None = None
) -> None:
    """Put the first files into a new container. `project` takes the place of the first of the request's copies."""
    client = engine.client()
    if request.scripts:
        with engine.translate_errors("copying the provision scripts"):
            environment = client.inspect_container(container)["Config"].get("Env") or ()
            scripts = container_rules.pack_provision_scripts(
                request.scripts, container_rules.list_non_shell_variables(environment)
            )
            client.put_archive(container, "/", scripts)
    # The engine refuses even an empty archive for a read-only container.
    if files := [file for file in request.workload.files if file.is_inline]:
        with engine.translate_errors("copying the files"):
            client.put_archive(container, "/", container_rules.pack_inline_files(files))
    if request.copies:
        with engine.translate_errors("copying files"):
            mount_points = tuple(mount.destination for mount in request.mounts)
            progress = ByteProgress("copying files", request.progress)
            fill = partial(_fill_file, engine, container, progress)
            view = replace(open_container_view(engine, container), mount_points=mount_points, fill=fill)

            def unpack(chunks: Iterator[bytes]) -> None:
                client.put_archive(container, "/", progress.count(chunks))

            if project:
                project.update(view, unpack)
            for _, archive in request.copies[1:] if project else request.copies:
                unpack(archive(view))


def _fill_file(
    engine: Engine,
    container: str,
    progress: ByteProgress,
    path: str,
    entry: BundleEntry,
    content: Iterable[bytes],
) -> bool:
    on_host = HostPath.find(engine, engine.client().inspect_container(container), path)
    return on_host is not None and on_host.fill(entry, progress.count(content))


def put_secrets(engine: Engine, request: ExecutionRequest, container: str) -> None:
    """Put only the files with secrets and keys there. The wrapper of the scripts is one, because it has variables."""
    files = tuple(file for file in request.workload.files if file.path in request.secret_places)
    copies = tuple((place, archive) for place, archive in request.copies if place in request.secret_places)
    put_initial_files(
        engine, replace(request, workload=replace(request.workload, files=files), copies=copies), container
    )


def open_container_view(engine: Engine, container: str) -> ContainerView:
    """Return the user and the files of a container. A user's name is looked up inside, as the engine does."""
    read = partial(read_container_file, engine, container)
    config = engine.client().inspect_container(container)["Config"]
    user, directory = str(config.get("User") or "0"), str(config.get("WorkingDir") or "/")
    # The engine takes as long to read one file as to create the container.
    passwd = b"" if user in ("0", "root") else b"".join(read("/etc/passwd") or ())
    return ContainerView(
        container_rules.resolve_user_ids(user, passwd.decode(errors="replace")), read, directory
    )


def read_container_file(engine: Engine, container: str, path: str) -> Iterator[bytes] | None:
    """Return the content of a file in the container; None if there is none."""
    try:
        packed, facts = engine.client().get_archive(container, path)
        if target := facts.get("linkTarget"):  # the engine has resolved it completely
            b"".join(packed)  # until then the engine answers nothing else about the container
            packed, facts = engine.client().get_archive(container, target)
    except NotFound:
        return None
    return None if facts["mode"] & container_rules.GO_FOLDER else container_rules.extract_single_file(packed)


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
