"""Checks for the `process` executor: user namespaces, and a sandbox with its limits."""

import os
import shutil
import tempfile
from pathlib import Path

from dmsweb.launch.check_result import CheckResult, find_command_error
lazy from workers.executors.process import namespaces
lazy from workers.executors.process.executor import ProcessExecutor

COST = "commands cannot run without Docker, because the process executor only runs them in a sandbox"
# AppArmor may allow the namespaces to one of these programs alone.
TRIALS = (
    ("bwrap", "--unshare-user", "--unshare-net", "--ro-bind", "/", "/", "true"),
    ("unshare", "--user", "--map-root-user", "true"),
)


def check_user_namespaces() -> CheckResult:
    """Check whether this user may create user namespaces."""
    errors = [find_command_error(command) for command in TRIALS if shutil.which(command[0])]
    if None in errors:
        return CheckResult("user_namespaces", True, "allowed")
    if not errors:
        return CheckResult(
            "user_namespaces", False, "neither bwrap nor unshare is on PATH", COST, namespaces.INSTALL
        )
    return CheckResult("user_namespaces", False, str(errors[0]), COST, namespaces.describe_namespace_fix())


def check_sandbox() -> CheckResult:
    """Check whether the executor can start a sandbox with its limits."""
    with tempfile.TemporaryDirectory(prefix="dms-doctor-") as folder:
        availability = ProcessExecutor(f"doctor {os.getpid()}", Path(folder)).check_availability()
    return build_sandbox_result(
        availability.available, availability.detail, availability.hint, polled=bool(availability.unlimited)
    )


def build_sandbox_result(available: bool, detail: str, hint: str, *, polled: bool = False) -> CheckResult:
    """Return the executor's answer as a check."""
    if available and polled:
        cost = (
            "the kernel does not enforce their memory and CPU limits, so they run only this site's own work"
        )
        return CheckResult("sandbox", False, detail, cost, hint)
    if available:
        return CheckResult("sandbox", True, f"{detail}, with limits of memory, processes and CPU")
    return CheckResult("sandbox", False, detail, COST, hint)
