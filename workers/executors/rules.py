"""The command line and the environment of a terminal, and the places at which a command is looked for."""

import posixpath
from collections.abc import Iterable
from pathlib import PurePosixPath

from deployments.worker_interfaces import ExecCommand
from workers.executors.base import Cause, ExecutorError
from workers.executors.ssh_scripts import build_start_argv

SHELL = ("/bin/sh", "-c", "if command -v bash >/dev/null 2>&1; then exec bash; else exec sh; fi")
MARK = "DMS_EXEC"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def build_terminal_argv(command: ExecCommand) -> list[str]:
    """Return the words of the command, or those of a shell when it has none."""
    if ssh := command.ssh:
        return build_start_argv(ssh)
    return list(command.argv or SHELL)


def build_terminal_variables(command: ExecCommand, present: Iterable[str], mark: str) -> dict[str, str]:
    """Return the variables that a terminal adds to those `present` in the workload's environment.

    `mark` names the terminal, so that the processes it started can be found again. Line editing needs a UTF-8 locale;
    a locale that the workload has chosen stays.
    """
    added = {MARK: mark}
    if command.tty:
        added["TERM"] = command.term
        if not {"LANG", "LC_ALL", "LC_CTYPE"} & set(present):
            added["LANG"] = "C.UTF-8"
    if ssh := command.ssh:
        added |= ssh.variables
        if ssh.agent_socket:
            added["SSH_AUTH_SOCK"] = ssh.agent_socket
    return added


def list_program_paths(program: str, path: str, directory: str) -> list[str]:
    """Return the absolute paths at which a workload in `directory` looks for a program. `path` is its PATH."""
    folders = [""] if "/" in program else path.split(":")
    return [posixpath.join("/", directory, folder, program) for folder in folders]


def is_below(path: str, places: Iterable[str]) -> bool:
    """Say whether an absolute path is one of the places, or inside one."""
    plain = PurePosixPath(posixpath.normpath(path))
    return any(plain.is_relative_to(posixpath.normpath(place)) for place in places)


def build_missing_command_error(program: str, existing_path: str = "") -> ExecutorError:
    """Return the error for a program that is missing, or that is at the path `existing_path` and may not be run."""
    reason = f"{existing_path} is not an executable file" if existing_path else f"{program} is not found"
    return ExecutorError(Cause.START_FAILED, f"the command cannot be run: {reason}")
