"""Finds out which back-end can make sandboxes here, by making one.

The answer is cached, because callers ask every few seconds.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable

from workers.executors.base import Availability
from workers.executors.process import cgroups, namespaces
from workers.executors.process.sandbox import BACKENDS, lacking


class Probe:
    """Tests the back-ends in turn.

    `attempt(backend)` makes a sandbox, and returns why that failed or an empty text. It may raise GroupsLacking.
    """

    def __init__(self, wanted: str | None, attempt: Callable[[str], str], *, kept_s: float) -> None:
        self.wanted = (wanted,) if wanted else BACKENDS
        self.attempt = attempt
        self.kept_s = kept_s
        self.backend = ""
        self._lock = threading.Lock()
        self._known: Availability | None = None
        self._known_for = ("", 0.0)

    def availability(self) -> Availability:
        """Return the cached answer while it is fresh and PATH is unchanged, else test again."""
        path = os.environ.get("PATH", os.defpath)
        with self._lock:
            known_path, until = self._known_for
            if self._known is None or known_path != path or time.monotonic() > until:
                self.backend, self._known = self._find_out()
                self._known_for = (path, time.monotonic() + self.kept_s)
            return self._known

    def _find_out(self) -> tuple[str, Availability]:
        failures: list[str] = []
        for backend in self.wanted:
            if missing := lacking(backend):
                failures.append(f"{backend}: {', '.join(missing)} not on PATH")
                continue
            try:
                failure = self.attempt(backend)
            except cgroups.GroupsLacking as error:  # every back-end needs them
                return "", Availability(available=False, detail=str(error), hint=cgroups.remedy())
            if not failure:
                return backend, Availability(
                    available=True, detail=f"{backend} makes the sandboxes", version=backend
                )
            failures.append(f"{backend}: {failure}")
        hint = namespaces.INSTALL if all(map(lacking, self.wanted)) else namespaces.remedy()
        return "", Availability(available=False, detail="; ".join(failures), hint=hint)
