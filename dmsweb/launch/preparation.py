"""The supervisor's side of `prepare_child`: it starts the child, and reads the result without blocking."""

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import NotRequired, TypedDict

from dmsweb.home import Home
from dmsweb.launch.processes.forking import ForkServerClient
from dmsweb.launch.processes.logs import read_last_log_line
from dmsweb.launch.report import RoleEndedError, StartupError


class PreparationResult(TypedDict):
    """The result of a preparation. `keys` has the private keys by name, in libp2p's format as hex.

    The ids are those of this machine's node. `admin_password` is set only at the start that created the administrator.
    """

    keys: dict[str, str]
    did: str
    peer_id: str
    node_id: str
    admin_password: str | None
    # Only a site has them.
    has_libp2p_only_peer: NotRequired[bool]
    uses_sqlite: NotRequired[bool]
    # Only a worker node has them.
    name: NotRequired[str]
    host_did: NotRequired[str]


class PreparationProcess:
    """One run of `dmsweb.launch.prepare_child`."""

    def __init__(self, home: Home, environment: dict[str, str], progress: Callable[[str], None]) -> None:
        self._progress = progress
        self._log = home.path("log", "prepare.log")
        self._buffer = b""
        self.result: PreparationResult | None = None
        reader, writer = os.pipe()
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        # It has the site's code in memory: the site's other processes are its forks.
        self.forkable = ForkServerClient(ours)
        with theirs, self._log.open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-m", "dmsweb.launch.prepare_child"],
                env={
                    **os.environ,
                    **environment,
                    "DMS_RESULT_FD": str(writer),
                    "DMS_FORK_FD": str(theirs.fileno()),
                },
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                pass_fds=(writer, theirs.fileno()),
                process_group=0,
            )
        os.close(writer)
        os.set_blocking(reader, False)
        self.reader = reader

    def poll(self) -> bool:
        """Read new lines of the child; return True once there is a result.

        Raises StartupError if the preparation failed, and RoleEndedError if it has changed the settings.
        """
        if self.result is not None:
            return True
        try:
            while chunk := os.read(self.reader, 65536):
                self._buffer += chunk
        except BlockingIOError:
            return self._take_lines()
        if self._take_lines():
            return True
        # The fork that prepares the site has ended and said nothing.
        self.stop()
        raise StartupError(
            f"preparing the site failed ({read_last_log_line(self._log) or 'it ended early'})",
            f"{self._log} has the details",
        )

    def finish(self) -> None:
        """Let the process go when nothing more is to be forked."""
        self.forkable.close()
        self.process.wait()

    def stop(self) -> None:
        """Kill the child, and the fork that prepares the site, if they still run."""
        self.forkable.close()
        if self.result is None and self.reader >= 0:
            os.close(self.reader)
            self.reader = -1
        if self.process.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)  # with the fork that prepares
            self.process.wait()

    def _take_lines(self) -> bool:
        *lines, self._buffer = self._buffer.split(b"\n")
        for line in lines:
            document = json.loads(line)
            if "fault" in document:
                self.stop()
                raise StartupError(document["fault"], document.get("hint", ""))
            if "again" in document:
                raise RoleEndedError
            if "progress" in document:
                self._progress(document["progress"])
            if "done" in document:
                self.result = document["done"]
                os.close(self.reader)
        return self.result is not None
