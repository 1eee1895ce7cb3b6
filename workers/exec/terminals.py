"""Opens terminals in allocations on any node or site, and hides secrets in the output of `run --tty`."""

import logging
from dataclasses import replace
from functools import partial
from itertools import takewhile

from django.conf import settings
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.browse.rules import COPYING, READING, SEED, SYNCING
from deployments.ensemble.model import AllocationType
from deployments.exec.services import close_exec_session, list_lost_exec_sessions, prune_exec_sessions
from deployments.formats.bundle import MANAGED_VOLUMES
from deployments.models import Allocation
from deployments.remote.services.routing import load_allocation_site
from deployments.results.versions import find_space_notice, load_recorded_results
from deployments.rules import states
from deployments.secrets.rules.masking import MASK, MIN_BYTES, SecretMasks, StreamReplacer
from deployments.secrets.services import load_secret_masks
from deployments.worker_interfaces import ExecCommand, OpenFailedError, Terminal
from node.models import Volume
from node.selectors import local_node
from node.volumes.services import rename_pending_volume_folders
from workers.browse.packer import get_archive_name
from workers.browse.source import open_folder_files, open_stored_results
from workers.docker.folders import ENGINE
from workers.docker.hooks.backup_pause import release_orphaned_pauses
from workers.exec.remote_terminal import open_remote_terminal
from workers.executors.base import Cause, ExecutionState, Executor, ExecutorError
from workers.executors.registry import get_executors
from workers.results.browsing import find_offline_results
from workers.results.finding import find_final_results, has_results_elsewhere
from workers.results.held_executions import open_execution_packer
from workers.secrets.paths import list_secret_paths, list_volume_secret_paths
from workers.streams.node import is_node_elsewhere
from workers.transfers.launcher import start_volume_endpoint
from workers.uploads.reservation.grants import UploadTarget, start_upload
from workers.volumes.folders import (
    create_volume_folder,
    get_volume_folder,
    mark_unclaimed,
    set_volume_folder_aside,
)

logger = logging.getLogger(__name__)
NO_ANSWER = frozenset({Cause.GONE, Cause.ENGINE_UNREACHABLE})
UNREACHABLE_CODES = frozenset({"unreachable", "no_answer", "node_away"})

STDOUT = 1


class MaskedTerminal:
    """A terminal with one stream, whose output has `***` for each secret; implements `Terminal`."""

    def __init__(self, terminal: Terminal, masks: SecretMasks) -> None:
        self.handle = terminal.handle
        self._terminal = terminal
        self._replacer = StreamReplacer((value, MASK) for value, _ in masks.pairs)
        # A few bytes that may begin a secret are shown at once, because they may be the echo of a key.
        self._shown = b""

    def read(self) -> tuple[str, bytes] | None:
        """Return the next piece of output, None after the last."""
        while True:
            output = self._terminal.read()
            pieces = self._replacer.feed((0, STDOUT, output[1])) if output else self._replacer.flush()
            text = b"".join(piece[2] for piece in pieces)
            repeated = sum(takewhile(bool, map(int.__eq__, text, self._shown, strict=False)))
            text, self._shown = text[repeated:], b"" if text[repeated:] else self._shown[repeated:]
            if len(held := self._replacer.get_held_text(STDOUT)) < MIN_BYTES:
                text, self._shown = text + held[len(self._shown) :], held
            if text:
                return "stdout", text
            if output is None:
                return None

    def write(self, data: bytes) -> None:
        self._terminal.write(data)

    def close_input(self) -> None:
        self._terminal.close_input()

    def resize(self, rows: int, columns: int) -> None:
        self._terminal.resize(rows, columns)

    def signal(self, name: str) -> None:
        self._terminal.signal(name)

    def wait(self) -> int:
        return self._terminal.wait()

    def close(self) -> None:
        self._terminal.close()


class AllocationTerminals:
    """The `TerminalSource` of this site."""

    def open(self, allocation_id: str, command: ExecCommand) -> Terminal:
        """Run `command` inside the allocation; see `deployments.worker_interfaces.TerminalSource`."""
        try:
            allocation = load_allocation_with_node(allocation_id)
            if command.files in READING and (saved := find_offline_results(allocation)):
                return saved.open(command)
            if command.files and allocation.status in states.ALLOCATION_TERMINAL:
                return _open_ended_allocation(allocation, command)
            if is_node_elsewhere(allocation.node):
                return _open_remote_allocation(allocation, command)
            executor, execution_id = require_local_execution(allocation)
            if command.files:
                command = replace(command, withheld=list_secret_paths(allocation.parsed_spec))
            if command.files == "pack" and allocation.is_waiting_for_disk:
                path = command.argv[0] if command.argv else "/"
                return open_execution_packer(
                    executor, execution_id, path, get_archive_name(path), command.withheld
                )
            if command.files in ("unpack", "sftp"):
                target = UploadTarget(allocation.node, allocation_id=allocation.pk)
                return start_upload(target, command, partial(executor.open_terminal, execution_id))
            if allocation.type == AllocationType.TASK:
                command = _ask_for_finished_files(command)
            if command.attach and command.tty and (masks := load_secret_masks(allocation)).pairs:
                return MaskedTerminal(executor.open_terminal(execution_id, command), masks)
            return executor.open_terminal(execution_id, command)
        except ExecutorError as error:
            code = str(error.cause) if error.cause in NO_ANSWER else "exec_failed"
            raise OpenFailedError(code, error.detail) from error

    def open_volume(self, volume_id: int, command: ExecCommand) -> Terminal:
        """Work on the files of a volume; see `deployments.worker_interfaces.TerminalSource`."""
        volume = Volume.objects.select_related("node").filter(pk=volume_id, delete_wanted=False).first()
        if volume is None:
            raise OpenFailedError("not_found", "the volume no longer exists")
        if volume.missing_at:
            raise OpenFailedError(
                "gone", f"the files of the volume {volume.name} on {volume.node.name} are gone"
            )
        if bool(volume.incoming_at) != (command.files == "receive"):
            state = "a copy that is not whole yet" if volume.incoming_at else "whole, and receives no copy"
            raise OpenFailedError("half_made", f"the volume {volume.name} on {volume.node.name} is {state}")
        # The node mounts and deletes paths inside these, so a link there could lead it anywhere on the machine.
        if volume.name in MANAGED_VOLUMES and _adds_files(command):
            raise OpenFailedError("closed", f"only the site puts files into the volume {volume.name}")
        if is_node_elsewhere(volume.node):
            return open_remote_terminal(volume, command)
        if volume.copy_key or volume.renamed_from:  # its files may still be under another name
            rename_pending_volume_folders(
                volume.node, partial(set_volume_folder_aside, settings.DMS_HOME.root), volume.owner
            )
        folder = get_volume_folder(settings.DMS_HOME.root, volume.folder, volume.name)
        if command.files in {*READING, "download"}:
            command = replace(command, withheld=list_volume_secret_paths(volume))
        start = (
            partial(start_volume_endpoint, volume)
            if command.files in COPYING | SYNCING
            else partial(open_folder_files, folder)
        )
        try:
            if not _adds_files(command):
                return start(command)
            if command.files != "unpack":
                create_volume_folder(folder)
            # A copy keeps its owners, and so does a restored file, whose ids follow its path.
            if command.files != "receive" and not command.argv[1:] and not volume.charges:
                mark_unclaimed(folder)
            return start_upload(UploadTarget(volume.node, volume_id=volume.pk), command, start)
        except ExecutorError as error:
            code = str(error.cause) if error.cause is Cause.ENGINE_UNREACHABLE else "exec_failed"
            raise OpenFailedError(code, error.detail) from error

    def runs(self, allocation_id: str) -> bool:
        """Say whether the allocation's execution runs, as its executor sees it."""
        allocation = load_allocation_with_node(allocation_id)
        if is_node_elsewhere(allocation.node):
            return allocation.status == Allocation.Status.RUNNING  # as its node or site reported last
        try:
            executor, execution_id = require_local_execution(allocation)
            return executor.inspect(execution_id).state is ExecutionState.RUNNING
        except ExecutorError:
            return False

    def end(self, allocation_id: str, handle: str) -> None:
        """End the processes that a terminal left behind. Another site does so itself when the socket closes."""
        allocation = load_allocation_with_node(allocation_id)
        if load_allocation_site(allocation):
            return
        try:
            executor, execution_id = require_local_execution(allocation)
            executor.kill_terminal(execution_id, handle)
        except ExecutorError as error:
            logger.warning("ending a terminal in %s: %s", allocation_id, error.detail)


def _ask_for_finished_files(command: ExecCommand) -> ExecCommand:
    """Keep half a checkpoint out of a job's downloads. A service's files, such as a database, are open all the time."""
    settle_ms = f"{NUMBERS.results_settle_s * 1000:.0f}"
    if command.files == "pack" and command.argv:
        return replace(command, argv=(command.argv[0], settle_ms))
    if command.files == "read" and tuple(command.argv[1:]) == ("0", "0"):
        return replace(command, argv=(*command.argv, settle_ms))
    return command


def _adds_files(command: ExecCommand) -> bool:
    return command.files in ("unpack", "upload") or (command.files == "receive" and command.argv != (SEED,))


def _open_remote_allocation(allocation: Allocation, command: ExecCommand) -> Terminal:
    """Open a terminal on another machine. If that has just gone off, its results are read from this site's copy."""
    try:
        return open_remote_terminal(allocation, command)
    except OpenFailedError as error:
        needs_copy = command.files in READING and error.code in UNREACHABLE_CODES
        if needs_copy and (saved := find_offline_results(allocation, is_unreachable=True)):
            return saved.open(command)
        raise


def _open_ended_allocation(allocation: Allocation, command: ExecCommand) -> Terminal:
    """Read the results of an ended allocation. A copy of a path that was not stored whole comes from where it ran."""
    path = command.argv[0] if command.argv else "/"
    if command.files in READING and has_results_elsewhere(allocation) and find_space_notice(allocation):
        return open_remote_terminal(allocation, command)  # this site may have space for a part of them
    if command.files != "pack" or not (
        held_path := load_recorded_results(allocation).resolve_retained_path(path)
    ):
        return open_stored_results(allocation, command)
    try:
        if is_node_elsewhere(allocation.node):
            return open_remote_terminal(allocation, command)
        withheld = list_secret_paths(allocation.parsed_spec)
        return open_execution_packer(
            *require_local_execution(allocation), held_path, get_archive_name(path), withheld
        )
    except (OpenFailedError, ExecutorError) as error:
        if find_final_results(allocation) is None:
            raise
        return open_stored_results(allocation, command, f"only the stored part has come: {error.detail}")


def load_allocation_with_node(allocation_id: str) -> Allocation:
    """Return the allocation with its node, without its long column."""
    return Allocation.objects.select_related("node__identity").defer("spec").get(pk=allocation_id)


def require_local_execution(allocation: Allocation) -> tuple[Executor, str]:
    """Return the executor of this node that runs the allocation, and its name of the current attempt."""
    executor = get_executors(allocation.node.identity.did).get(allocation.executor)
    if executor is None or not allocation.execution_id:
        raise ExecutorError(Cause.GONE, "the service does not run on this machine")
    return executor, allocation.execution_id


def clean_up_lost_sessions() -> None:
    """End the sessions and pauses whose process here has died, and delete old records. Safe to run twice."""
    now = timezone.now()
    source = AllocationTerminals()
    for session in list_lost_exec_sessions(now, local_node().pk):
        if session.handle and session.allocation_id and not session.files:
            source.end(session.allocation_id, session.handle)
        close_exec_session(
            session,
            exit_code=None,
            reason="lost",
            bytes_in=session.bytes_in,
            bytes_out=session.bytes_out,
        )
    prune_exec_sessions(now)
    release_orphaned_pauses(ENGINE, settings.DMS_HOME.root)
