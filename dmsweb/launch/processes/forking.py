"""Processes of a site that are forked from one that has loaded its code, so that they start sooner and share memory.

`ForkServerClient` is the supervisor's end, `serve` that of the loaded process. A forked process becomes the
supervisor's own child. It differs from one started by `python -m` in where its loaded code comes from. Its command
line stays that of the loaded process, so it gets a name of its own, which `ps -e` and `top` show.
"""

import ctypes
import gc
import json
import os
import runpy
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER = 1, 36
ANSWER_S = 10.0
MESSAGE_MAX = 65_536
DESCRIPTORS_MAX = 8
_libc = ctypes.CDLL(None)


class ForkedProcess:
    """A forked process, with the part of `subprocess.Popen` that the supervisor uses."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._code: int | None = None

    def poll(self) -> int | None:
        """Return the exit code once the process has ended: negative for a signal."""
        if self._code is None:
            with suppress(ChildProcessError):
                pid, status = os.waitpid(self.pid, os.WNOHANG)
                if pid:
                    self._code = os.waitstatus_to_exitcode(status)
        return self._code

    def wait(self) -> int:
        """Wait until the process has ended, and return its exit code."""
        if self._code is None:
            self._code = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        return self._code

    def terminate(self) -> None:
        """Ask the process to end."""
        if self.poll() is None:
            os.kill(self.pid, signal.SIGTERM)


class ForkServerClient:
    """A process that has loaded the site's code and forks when asked."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        connection.settimeout(ANSWER_S)

    def start(
        self,
        name: str,
        program: Sequence[str],
        environment: Mapping[str, str],
        log: int,
        descriptors: Mapping[str, int],
    ) -> ForkedProcess | None:
        """Run `program`, a module and its arguments, in a fork called `name`; None when that cannot be done.

        `descriptors`: open files by the variables in which the program finds their numbers.
        """
        message = {
            "name": name,
            "program": list(program),
            "environment": dict(environment),
            "variables": list(descriptors),
            "parent": os.getpid(),
        }
        # An orphan of this process' children becomes its child, here the fork of the loaded process' fork.
        _libc.prctl(PR_SET_CHILD_SUBREAPER, 1)
        try:
            socket.send_fds(self._connection, [json.dumps(message).encode()], [log, *descriptors.values()])
            response = self._connection.recv(MESSAGE_MAX)
            return ForkedProcess(int(response)) if response else None
        except OSError:
            return None
        finally:
            _libc.prctl(PR_SET_CHILD_SUBREAPER, 0)

    def close(self) -> None:
        """Let the loaded process end."""
        self._connection.close()


def serve_fork_requests(connection: socket.socket, after_fork: Callable[[], None] = lambda: None) -> None:
    """Fork as asked until the supervisor closes its end.

    In a fork, call `after_fork`, become the program, never return.
    """
    if threading.active_count() > 1:
        return  # a fork would have their locks and not them
    gc.collect()
    gc.freeze()
    while True:
        message, files, _, _ = socket.recv_fds(connection, MESSAGE_MAX, DESCRIPTORS_MAX)
        if not message:
            return
        reader, writer = os.pipe()
        between = os.fork()
        if not between:
            pid = os.fork()
            if pid:
                os.write(writer, str(pid).encode())
                os._exit(0)
            for end in (reader, writer):
                os.close(end)
            connection.close()
            _run_forked_program(json.loads(message), files, after_fork)
        # Told only now: from here on the fork is the supervisor's child.
        os.waitpid(between, 0)
        connection.send(os.read(reader, MESSAGE_MAX))
        for file in (reader, writer, *files):
            os.close(file)


def _run_forked_program(request: Mapping[str, Any], files: list[int], after_fork: Callable[[], None]) -> None:
    while os.getppid() != request["parent"]:  # until the process between has ended
        if not _process_exists(request["parent"]):
            os._exit(1)
        time.sleep(0.001)
    die_with_parent(request["parent"])
    os.setpgid(0, 0)
    with suppress(OSError):  # /proc may be read-only
        Path("/proc/self/comm").write_text(request["name"])
    log, *descriptors = files
    for number in (1, 2):
        os.dup2(log, number)
    os.close(log)
    os.environ.update(request["environment"])
    os.environ.update(zip(request["variables"], map(str, descriptors), strict=True))
    module, *sys.argv[1:] = request["program"]
    after_fork()
    runpy.run_module(module, run_name="__main__", alter_sys=True)
    sys.exit(0)


def die_with_parent(parent: int) -> None:
    """In a child: let the kernel kill it when its parent dies. Exit if the parent died before."""
    _libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os._exit(1)


def _process_exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True
