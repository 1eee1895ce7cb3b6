"""Passes standard input on to the command of a job, and counts what that reads. A part of `program`.

The engine has buffers of its own, so only a pipe of which this process has both ends shows what is left unread.
"""

import _thread
import os

from deployments.formats.input_report import format_input_report

CHUNK_BYTES = 65_536
LOCK_POLL_S = 0.01


class InputRelay:
    """A pipe between the container's standard input and the command."""

    def __init__(self) -> None:
        self._reading, self._writing = os.pipe()
        self._passed_bytes = 0
        self._is_closed = False
        self._write_lock = _thread.allocate_lock()

    def connect_command(self) -> None:
        """Make the pipe the standard input of this process, which is about to become the command."""
        os.dup2(self._reading, 0)

    def start(self) -> None:
        """Begin to pass the input on."""
        _thread.start_new_thread(self._copy_input, ())

    def report_reading(self) -> None:
        """Write how much the ended command has read, if any input has arrived."""
        self._is_closed = True
        os.set_blocking(self._reading, False)
        unread_bytes = 0
        while not self._write_lock.acquire(timeout=LOCK_POLL_S):  # a write waits for room in the pipe
            unread_bytes += self._drain_pipe()
        unread_bytes += self._drain_pipe()
        if self._passed_bytes:
            os.write(2, format_input_report(max(0, self._passed_bytes - unread_bytes)))

    def _copy_input(self) -> None:
        try:
            while chunk := os.read(0, CHUNK_BYTES):
                with self._write_lock:
                    if self._is_closed:
                        return
                    self._passed_bytes += len(chunk)
                    while chunk:
                        chunk = chunk[os.write(self._writing, chunk) :]
        finally:
            os.close(self._writing)

    def _drain_pipe(self) -> int:
        drained_bytes = 0
        try:
            while chunk := os.read(self._reading, CHUNK_BYTES):
                drained_bytes += len(chunk)
        except BlockingIOError:
            pass
        return drained_bytes
