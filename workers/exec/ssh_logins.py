"""Kills what ssh sessions have left running, once the right on which they rested is revoked."""

import logging
from typing import Final

from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.exec.services import forget_ended_ssh_logins, is_ssh_login_revoked
from deployments.models import SshLogin
from deployments.rules.events import EventKind
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.statements.access import SshLoginRevoked
from deployments.worker_interfaces import ExecCommand, TerminalSource
from workers.exec.remote_terminal import ConnectionLostError
from workers.executors.base import ExecutorError
from workers.executors.commands import CommandTimeoutError, wait_for_command
from workers.executors.ssh_scripts import build_kill_argv

logger = logging.getLogger(__name__)
OUTPUT_MAX_BYTES: Final = 300


def end_revoked_ssh_logins(terminals: TerminalSource) -> None:
    """Kill the processes of revoked logins, on any node or site. A login stays until that has succeeded."""
    forget_ended_ssh_logins()
    for login in SshLogin.objects.select_related("owner", "allocation").defer("allocation__spec"):
        if not is_ssh_login_revoked(login):
            continue
        # If the right comes back meanwhile, new sessions must get another marker.
        SshLogin.objects.filter(pk=login.pk).update(revoked=True)
        if failure := _kill_processes(terminals, login):
            logger.warning("the processes of the revoked %s will be ended later: %s", login, failure)
            continue
        allocation = login.allocation
        event = SshLoginRevoked(allocation.name, str(login.owner))
        with transaction.atomic():
            record_timeline_event(allocation.deployment, EventKind.NOTICE, event, allocation=allocation)
            broadcast_deployment_change(allocation.deployment)
            login.delete()


def _kill_processes(terminals: TerminalSource, login: SshLogin) -> str:
    """Return why the processes could not be killed; empty if none is left."""
    # In a container, not even root may read the environment of another user's processes.
    command = ExecCommand(argv=tuple(build_kill_argv(login.marker)), user=login.user)
    try:
        terminal = terminals.open(login.allocation_id, command)
        code, output = wait_for_command(
            terminal, timeout_s=NUMBERS.docker_timeout_s, max_bytes=OUTPUT_MAX_BYTES
        )
    except (Refusal, ExecutorError, ConnectionLostError, CommandTimeoutError) as error:
        return str(error)
    return f"exit code {code}, {output!r}" if code else ""
