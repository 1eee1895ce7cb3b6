"""Leads a transfer: opens both ends, runs passes, and stores how far it is. Everything passes through the host node."""

import time
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from django.conf import settings
from redis import RedisError

from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText
from deployments.browse.rules import SEED
from deployments.models import Transfer
from deployments.rules.states import TRANSFER_OPEN, TransferState
from deployments.transfers import progress
from deployments.transfers.services import abort_transfer, set_transfer_state
from deployments.worker_interfaces import ExecCommand
from node.models import Volume
from node.workers.stopping import raise_if_stopping
from workers.backups.owners import apply_recorded_owner
from workers.backups.restore import fetch_transfer_snapshot, restore_file_to_volume
from workers.browse.tree import FileOperationError
from workers.exec.terminals import AllocationTerminals
from workers.executors.base import ExecutorError
from workers.transfers.endpoint import TransferEndpoint
from workers.transfers.endpoint_group import POLL_S, EndpointGroup
from workers.transfers.equality import EqualFilesCache
from workers.transfers.passes import PassStats, TransferPass, verify_pass
from workers.volumes.remote import commit_remote_volume_copy, open_remote_volume_copy

# A pass that sends no more than this, or than this part of the volume, has caught up.
LITTLE_BYTES: Final = 1 << 20
LITTLE_PART: Final = 0.01
PASSES_MAX: Final = 6
LAST_PASSES_MAX: Final = 3
# The codes of what another try would not change.
PERMANENT_CODES: Final = frozenset(
    (
        *("malformed", "too_deep", "no_room", "not_kept", "gone", "not_authorized", "unknown_behavior"),
        *("volume_exists", "not_taken", "not_copied", "not_restored"),
    )
)


class TransferStateChangedError(Exception):
    """The transfer has got another state meanwhile."""


def drive_transfer(key: int) -> None:
    """Do what a transfer needs now. After a fault that may pass, the sweep sends the task again."""
    rows = Transfer.objects.filter(pk=key, state__in=TRANSFER_OPEN)
    while transfer := rows.select_related("owner", "target", "source__node").first():
        try:
            _run_transfer(transfer)
        except TransferStateChangedError:
            continue
        except (FileOperationError, Refusal) as error:
            raise_if_stopping()
            if error.code in PERMANENT_CODES or (transfer.snapshot and error.code == "volume_mounted"):
                abort_transfer(transfer, TransferState.FAILED, PlainText(str(error)))
            else:
                progress.defer_transfer(transfer, PlainText(str(error)))
        except (OSError, RedisError, ExecutorError) as error:
            progress.defer_transfer(transfer, PlainText(str(error)))
        return


def _run_file_restore(transfer: Transfer) -> None:
    def on_progress(sent_bytes: int) -> None:
        _require_unchanged(transfer)
        progress.record_transfer_progress(transfer, sent_bytes, 0, moved=True)

    progress.record_transfer_pass(
        transfer, total_bytes=restore_file_to_volume(transfer, on_progress), left_out=""
    )
    set_transfer_state(transfer, TransferState.DONE)


def _run_transfer(transfer: Transfer) -> None:
    if transfer.path:
        _run_file_restore(transfer)
        return
    source = progress.require_transfer_source(transfer)
    request = progress.build_receive_request(transfer, source)
    if not (transfer.target.site and open_remote_volume_copy(transfer, request)):
        if (copy := progress.open_transfer_copy(transfer, request)) is None:
            return
        with ExitStack() as stack:
            session = TransferSession(transfer, source, copy, stack)
            if transfer.state != TransferState.FINISHING and not transfer.snapshot:
                session.catch_up()
                return
            if not session.finish():
                return
        if transfer.snapshot:  # nothing writes to a backup, so its first pass is its last
            progress.require_transfer_source(transfer)
            if not set_transfer_state(transfer, TransferState.FINISHING):
                return
        if transfer.target.site:
            commit_remote_volume_copy(transfer, request)
    progress.complete_transfer(transfer, request)


class TransferSession:
    """The passes of one connection to both ends. They end with Overtaken if the transfer gets another state."""

    def __init__(self, transfer: Transfer, source: Volume, copy: Volume, stack: ExitStack) -> None:
        self._transfer, self._volumes = transfer, (source, copy)
        self._last = transfer.state == TransferState.FINISHING
        self._endpoints = EndpointGroup(partial(_require_unchanged, transfer))
        self._fetched = fetch_transfer_snapshot(transfer) if transfer.snapshot else None
        self._saved_at = 0.0
        self._unsaved_bytes = self._received = 0
        self._source, self._target = stack.enter_context(self._open_endpoints("/"))
        stack.callback(self._save_progress)
        hello = self._source.hello, self._target.hello
        cache_path = ensure_transfer_cache_folder() / transfer.key.hex
        if transfer.replace and not cache_path.exists():
            self._target.call(type(None), "clone")
        self._equality = EqualFilesCache(cache_path, hello[0].boot + hello[1].boot)
        # A volume that is restored in place keeps its own record.
        if (source.pk and not source.missing_at) if self._fetched else hello[0].seed != hello[1].seed:
            with self._open_endpoints(SEED) as (sender, receiver):
                record = sender.call(type(None), "recall")[1]
                receiver.call(type(None), "note", body=record)

    def _open_endpoints(self, path: str) -> AbstractContextManager[list[TransferEndpoint]]:
        sender, receiver = (
            partial(AllocationTerminals().open_volume, volume.pk, ExecCommand(files=action, argv=(path,)))
            for volume, action in zip(self._volumes, ("send", "receive"), strict=True)
        )
        source, copy = self._volumes
        first = (
            ("the backup", self._fetched.start_sender)
            if self._fetched and path != SEED
            else (source.node.name, sender)
        )
        return self._endpoints.open_endpoints(first, (copy.node.name, receiver))

    def catch_up(self) -> None:
        """Run passes until little is left, or until they get no shorter."""
        before = None
        for _ in range(PASSES_MAX):
            started_at = time.monotonic()
            stats = self._run_pass()
            little = max(LITTLE_BYTES, stats.total_bytes * LITTLE_PART)
            if stats.sent_bytes <= little or (before is not None and stats.sent_bytes >= before):
                break
            before = stats.sent_bytes
        progress.mark_transfer_caught_up(self._transfer, time.monotonic() - started_at)

    def finish(self) -> bool:
        """Run the last pass, and return whether the copy is whole. It is not while something writes."""
        for _ in range(LAST_PASSES_MAX):
            stats = self._run_pass()
            steady, alike = verify_pass(self._source, self._target)
            if (steady := steady and not stats.unsteady) and alike:
                return True
        if steady:
            raise FileOperationError(
                "not_kept", f"the file system of {self._target.name} does not keep all names apart"
            )
        progress.handle_late_source_write(self._transfer)
        return False

    def _run_pass(self) -> PassStats:
        copy_pass = TransferPass(self._source, self._target, self._equality, self._count_progress)
        if self._fetched:
            copy_pass.transform_entry = partial(apply_recorded_owner, self._fetched.owners)
        stats = copy_pass.run(last=self._last)
        self._save_progress(advanced=True)
        left_out = ", ".join(f"{kind} ({count})" for kind, count in stats.left_out.items())
        progress.record_transfer_pass(self._transfer, total_bytes=stats.total_bytes, left_out=left_out)
        return stats

    def _count_progress(self, sent_bytes: int) -> None:
        self._unsaved_bytes += sent_bytes
        if time.monotonic() - self._saved_at > POLL_S:
            self._save_progress(advanced=True)

    def _save_progress(self, *, advanced: bool = False) -> None:
        received = self._source.received + self._target.received
        final = received - self._received if self._last else 0
        progress.record_transfer_progress(
            self._transfer, self._unsaved_bytes, final, moved=advanced or self._unsaved_bytes > 0
        )
        self._unsaved_bytes, self._received, self._saved_at = 0, received, time.monotonic()


def _require_unchanged(transfer: Transfer) -> None:
    if not Transfer.objects.filter(pk=transfer.pk, state=transfer.state).exists():
        raise TransferStateChangedError


def ensure_transfer_cache_folder() -> Path:
    """Return the folder in which each transfer has the file of `EqualFilesCache`."""
    folder: Path = settings.DMS_HOME.path("run", "transfers")
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    return folder


def delete_ended_transfer_caches() -> None:
    """Delete what ended transfers have known."""
    files = list(ensure_transfer_cache_folder().iterdir())
    if files:
        keys = {
            key.hex for key in Transfer.objects.filter(state__in=TRANSFER_OPEN).values_list("key", flat=True)
        }
        for path in files:
            if path.name not in keys:
                path.unlink(missing_ok=True)
