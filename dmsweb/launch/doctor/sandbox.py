"""Checks for the `process` executor: user namespaces, and a sandbox with its limits."""

from __future__ import annotations

import os
import shutil
import tempfile
from pathlib import Path

from dmsweb.launch.doctor.check import Check, tried

COST = "commands cannot run without Docker, because the process executor only runs them in a sandbox"
# AppArmor may allow the namespaces to one of these programs alone.
TRIALS = (
    ("bwrap", "--unshare-user", "--unshare-net", "--ro-bind", "/", "/", "true"),
    ("unshare", "--user", "--map-root-user", "true"),
)


def user_namespaces() -> Check:
    """Check whether this user may create user namespaces."""
    # Imported here because the other checks need no executor.
    from workers.executors.process import namespaces

    faults = [tried(command) for command in TRIALS if shutil.which(command[0])]
    if None in faults:
        return Check("user_namespaces", True, "allowed")
    if not faults:
        return Check(
            "user_namespaces", False, "neither bwrap nor unshare is on PATH", COST, namespaces.INSTALL
        )
    return Check("user_namespaces", False, str(faults[0]), COST, namespaces.describe_namespace_fix())


def sandbox() -> Check:
    """Check whether the executor can start a sandbox with its limits."""
    from workers.executors.process.executor import ProcessExecutor

    with tempfile.TemporaryDirectory(prefix="dms-doctor-") as folder:
        found = ProcessExecutor(f"doctor {os.getpid()}", Path(folder)).check_availability()
    return judged(found.available, found.detail, found.hint, polled=bool(found.unlimited))


def judged(available: bool, detail: str, hint: str, *, polled: bool = False) -> Check:
    """Return the executor's answer as a check."""
    if available and polled:
        cost = (
            "the kernel does not enforce their memory and CPU limits, so they run only this site's own work"
        )
        return Check("sandbox", False, detail, cost, hint)
    if available:
        return Check("sandbox", True, f"{detail}, with limits of memory, processes and CPU")
    return Check("sandbox", False, detail, COST, hint)
