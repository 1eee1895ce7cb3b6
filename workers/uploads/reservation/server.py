"""Starts the program of an upload with a socket, at which a thread answers its requests for disk space."""

import errno
import json
import socket
import uuid
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial

from django.conf import settings

from capabilities.config.numbers import NUMBERS
from capabilities.connections import close_database_connection
from deployments.worker_interfaces import ExecCommand, Terminal
from workers.browse.space import SpaceRequest
from workers.runtime.threads import run_in_thread
from workers.uploads.reservation.grants import UploadGrants
from workers.uploads.reservation.targets import UploadTarget


def start_upload(
    target: UploadTarget, command: ExecCommand, start: Callable[[ExecCommand], Terminal]
) -> Terminal:
    """Call `start` with a command whose program reserves space in the target before it writes."""
    target.measure_volumes()
    tightest = min(target.read_limits())
    command = replace(command, room=(tightest.left, tightest.reason))
    grants = UploadGrants(target)
    path = settings.DMS_HOME.get_socket_path(f"upload-{uuid.uuid4().hex[:12]}")
    with ExitStack() as cleanup:
        listener = cleanup.enter_context(socket.socket(socket.AF_UNIX))
        try:
            listener.bind(str(path))
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            # The session can still delete files.
            return start(replace(command, room=(0, f"the disk of {target.node.name} is full")))
        cleanup.callback(path.unlink, missing_ok=True)
        path.chmod(0o666)  # its folder is private, and the root of a helper container may be any user here
        listener.listen()
        listener.settimeout(NUMBERS.docker_timeout_s)
        terminal = start(replace(command, space_socket=str(path)))
        run_in_thread("upload-space", partial(_serve, listener, cleanup.pop_all(), grants))
    return terminal


def _serve(listener: socket.socket, cleanup: ExitStack, grants: UploadGrants) -> None:
    try:
        with cleanup:
            connection, _ = listener.accept()
    except TimeoutError:
        return  # the program was ended at once, or runs on another machine
    try:
        with connection, connection.makefile("rb") as lines, suppress(ConnectionError):
            connection.sendall(json.dumps(list(grants.mounts)).encode() + b"\n")
            for line in lines:
                request = SpaceRequest(*json.loads(line))
                if not request.needed:
                    grants.settle(request.used)
                    return
                connection.sendall(json.dumps(grants.renew(request)).encode() + b"\n")
                close_database_connection()
    finally:
        grants.settle()
