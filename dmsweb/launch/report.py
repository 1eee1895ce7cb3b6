"""Reports of the supervisor to the command that started it, and the fault that stops a start.

{"progress": text} · {"working": true}, while the starting processes are busy
{"fault": text, "hint": text} · {"admin": {"name", "password"}} · {"ready": url}
"""

import contextlib
import json
import os
from typing import Any


class StartupError(Exception):
    """The site cannot start; `hint` says what to do."""

    def __init__(self, detail: str, hint: str = "") -> None:
        super().__init__(detail)
        self.detail = detail
        self.hint = hint


class RoleEndedError(Exception):
    """This machine may no longer run the processes of its role, or not with these settings. It begins again."""


class StartupReporter:
    """The writing end of the reports. It does nothing without a descriptor, or after the reader has closed the pipe."""

    def __init__(self, descriptor: int | None) -> None:
        self._descriptor = descriptor

    def send(self, **document: Any) -> None:
        """Send one report."""
        if self._descriptor is None:
            return
        try:
            os.write(self._descriptor, (json.dumps(document) + "\n").encode())
        except OSError:
            self.close()

    def close(self) -> None:
        """Close the pipe, which tells the reader that there are no more reports."""
        if self._descriptor is not None:
            with contextlib.suppress(OSError):
                os.close(self._descriptor)
            self._descriptor = None
