"""Works on the files of a volume, and on the results of an allocation that has ended."""

import os
from pathlib import Path

from django.utils import timezone

from deployments.models import Allocation
from deployments.results.versions import describe_awaited_results, load_recorded_results
from deployments.worker_interfaces import ExecCommand, Terminal
from workers.browse.local_process import FileProcess, build_program_argument
from workers.docker import browse
from workers.docker.folders import ENGINE
from workers.executors.base import Cause, ExecutorError
from workers.results.browsing import open_results_terminal
from workers.results.finding import find_final_results, has_pending_results, has_results_elsewhere
from workers.results.store import open_version


def open_folder_files(folder: Path, command: ExecCommand) -> Terminal:
    """Work on the files of a volume. A site that is not root may need the engine, because their owner is anybody."""
    if os.geteuid() == 0 or not ENGINE.check_availability().available:
        return FileProcess(build_program_argument(command, root=str(folder)))
    return browse.browse_host_folder(ENGINE, folder, command)


def open_stored_results(allocation: Allocation, command: ExecCommand, *omissions: str) -> Terminal:
    """Read the results that were kept at the end of an allocation. `omissions` tells more about what is missing."""
    if has_pending_results(allocation, timezone.now()):
        detail = (
            f"the results of {allocation.name} are still on their way to this site: try again in a moment"
        )
    elif version := find_final_results(allocation):
        missing = load_recorded_results(allocation).list_losses_below(command.argv[0]) if command.argv else []
        return open_results_terminal(open_version(version), command, missing=[*missing, *omissions])
    elif has_results_elsewhere(allocation):
        detail = describe_awaited_results(allocation)
    elif lost := load_recorded_results(allocation).left_out:
        detail = f"the results of {allocation.name} are missing: {'; '.join(lost)}"
    else:
        detail = f"{allocation.name} has ended and has left no results: its file names them with `results`"
    raise ExecutorError(Cause.GONE, detail)
