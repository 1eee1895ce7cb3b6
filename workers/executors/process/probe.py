"""Finds out which back-end can make sandboxes here, by making one.

The answer is cached, because callers ask every few seconds.
"""

import os
import threading
import time
from collections.abc import Callable
from dataclasses import replace

from workers.executors.base import Availability
from workers.executors.process import cgroups, namespaces
from workers.executors.process.sandbox import BACKENDS, list_missing_tools


class SandboxProbe:
    """Tests the back-ends in turn.

    `attempt(backend, with_cgroups)` makes a sandbox, and returns why that failed or an empty text. It may raise
    CgroupsUnavailableError. Unless `needs_cgroups` is set, a site without root then tries sandboxes without control
    groups.
    """

    def __init__(
        self, wanted: str | None, attempt: Callable[[str, bool], str], *, kept_s: float, needs_cgroups: bool
    ) -> None:
        self.wanted = (wanted,) if wanted else BACKENDS
        self.attempt = attempt
        self.kept_s = kept_s
        self.needs_cgroups = needs_cgroups
        self.backend = ""
        self._lock = threading.Lock()
        self._cached: Availability | None = None
        self._cached_for = ("", 0.0)

    def check_availability(self) -> Availability:
        """Return the cached answer while it is fresh and PATH is unchanged, else test again."""
        path = os.environ.get("PATH", os.defpath)
        with self._lock:
            known_path, until = self._cached_for
            if self._cached is None or known_path != path or time.monotonic() > until:
                self.backend, self._cached = self._detect_backend()
                self._cached_for = (path, time.monotonic() + self.kept_s)
            return self._cached

    def _detect_backend(self) -> tuple[str, Availability]:
        try:
            return self._try_backends(with_cgroups=True)
        except cgroups.CgroupsUnavailableError as error:
            if self.needs_cgroups or os.geteuid() == 0:
                return "", Availability(
                    available=False, detail=str(error), hint=cgroups.describe_cgroup_fix()
                )
            backend, result = self._try_backends(with_cgroups=False)
            if result.available:
                detail = f"{result.detail}, but {error}"
                result = replace(
                    result, detail=detail, hint=cgroups.describe_cgroup_fix(), unlimited=["CPU", "memory"]
                )
            return backend, result

    def _try_backends(self, *, with_cgroups: bool) -> tuple[str, Availability]:
        failures: list[str] = []
        for backend in self.wanted:
            if missing := list_missing_tools(backend):
                failures.append(f"{backend}: {', '.join(missing)} not on PATH")
                continue
            failure = self.attempt(backend, with_cgroups)
            if not failure:
                return backend, Availability(
                    available=True, detail=f"{backend} makes the sandboxes", version=backend
                )
            failures.append(f"{backend}: {failure}")
        hint = (
            namespaces.INSTALL
            if all(map(list_missing_tools, self.wanted))
            else namespaces.describe_namespace_fix()
        )
        return "", Availability(available=False, detail="; ".join(failures), hint=hint)
