"""Runs the backup commands of services. A sleeping deployment wakes for that, and goes back to sleep."""

import time
from collections.abc import Callable, Sequence
from typing import Final

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.backups.dumps import find_missing_dumps
from deployments.backups.selectors import VolumeWriter, list_volume_writers
from deployments.backups.statements import BackupWithoutDump
from deployments.models import Deployment
from deployments.rules import states
from deployments.rules.events import FIELD_MAX, EventKind
from deployments.services.timeline import record_timeline_event
from deployments.sleep.services import resume_sleep, wake_sleeping_deployment
from deployments.worker_interfaces import ExecCommand, OpenFailedError
from node.models import Volume
from node.workers.stopping import sleep_unless_stopping
from workers.backups.timed_command import TimedCommand
from workers.browse.tree import FileOperationError
from workers.exec.terminals import AllocationTerminals
from workers.executors.base import ExecutorError

POLL_S: Final = 0.5
RETRY_S: Final = 3.0


def find_running_writers(volumes: Sequence[Volume]) -> list[VolumeWriter]:
    """Return the running allocations that may write to any of the volumes."""
    writers = (writer for volume in volumes for writer in list_volume_writers(volume))
    return list({writer.allocation.pk: writer for writer in writers if writer.is_running}.values())


def make_dumps(volumes: Sequence[Volume]) -> list[VolumeWriter]:
    """Run the backup commands for these volumes, and return the services whose dump is missing.

    Raise FileOperationError if the command of a running service fails.
    """
    dumped = [
        writer
        for writer in find_running_writers(volumes)
        if writer.wishes.command and not writer.allocation.deployment.stopping
    ]
    for writer in dumped:
        _run_command(writer)
    for deployment in {writer.allocation.deployment for writer in find_missing_dumps(volumes, dumped=dumped)}:
        if deployment.sleeping:
            dumped += _dump_sleeper(deployment, volumes)
    return find_missing_dumps(volumes, dumped=dumped)


def _dump_sleeper(deployment: Deployment, volumes: Sequence[Volume]) -> list[VolumeWriter]:
    """Wake a deployment for its backup commands, and return the services whose command has succeeded."""
    dumped, woken_at = [], timezone.now()
    try:
        _wake(deployment)
        for writer in find_running_writers(volumes):
            if writer.wishes.command and writer.allocation.deployment_id == deployment.pk:
                _run_command_when_ready(writer)
                dumped.append(writer)
    except (FileOperationError, Refusal, OpenFailedError, ExecutorError) as error:
        record_timeline_event(deployment, EventKind.NOTICE, BackupWithoutDump(str(error)[:FIELD_MAX]))
    if resume_sleep(deployment.pk, unused_since=woken_at):
        _wait_until_stopped(deployment)  # files that are read during a shutdown may not fit together
    return dumped


def _wake(deployment: Deployment) -> None:
    def has_settled() -> bool:
        return deployment.status in (states.RUNNING, *states.TERMINAL) or deployment.queued_at is not None

    _wait_until_stopped(deployment)  # it may still be falling asleep
    wake_sleeping_deployment(deployment.pk, "a backup")
    _wait_until(deployment, has_settled)
    if deployment.status != states.RUNNING:
        raise FileOperationError("not_woken", f"it did not wake: {deployment.reason or deployment.status}")


def _wait_until_stopped(deployment: Deployment) -> None:
    _wait_until(deployment, lambda: deployment.completed_at is not None or not deployment.stopping)


def _wait_until(deployment: Deployment, condition: Callable[[], bool]) -> None:
    """Reload a deployment until the condition holds, for at most as long as a visitor waits for a wake."""
    deadline = time.monotonic() + NUMBERS.visit_wake_s
    deployment.refresh_from_db()
    while not condition() and time.monotonic() < deadline:
        sleep_unless_stopping(POLL_S)
        deployment.refresh_from_db()


def _run_command_when_ready(writer: VolumeWriter) -> None:
    """Repeat a failing command for a while: without a health check, a database runs before it takes connections."""
    deadline = time.monotonic() + NUMBERS.backup_ready_s
    while True:
        try:
            return _run_command(writer)
        except FileOperationError:
            if time.monotonic() >= deadline:
                raise
        sleep_unless_stopping(RETRY_S)


def _run_command(writer: VolumeWriter) -> None:
    """Run the command of a service. Its output may hold secrets, so no message has it."""
    within_s = writer.wishes.timeout_ns / 1e9 or NUMBERS.backup_command_s
    terminal = AllocationTerminals().open(writer.allocation.pk, ExecCommand(argv=writer.wishes.command))
    with TimedCommand(terminal, within_s) as running:
        code = running.finish()
    if running.timed_out:
        raise FileOperationError(
            "command_failed",
            f"the backup command of {writer} took more than {within_s:g} s: raise its timeout",
        )
    if code != 0:
        how = "was cut off" if code is None else f"ended with exit code {code}"
        raise FileOperationError(
            "command_failed", f"the backup command of {writer} {how}; {DMS} exec shows what it prints"
        )
