"""Leads a transfer: opens both ends, runs passes, and stores how far it is. Everything passes through the host node."""

from __future__ import annotations

import time
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from django.conf import settings
from redis import RedisError

from capabilities.rules.refusal import Refusal
from deployments.access.worker_interfaces import ExecCommand
from deployments.models import Transfer
from deployments.rules.browsing import SEED
from deployments.rules.states import TRANSFER_OPEN, TransferState
from deployments.storage.transfer import progress
from deployments.storage.transfer.services import abort_transfer, set_transfer_state
from node.models import Volume
from node.workers.stopping import raise_if_stopping
from workers.executors.base import ExecutorError
from workers.remote.volumes import kept_there, opened_there
from workers.storage.backup.volumes.owners import as_noted
from workers.storage.backup.volumes.restoring import fetched_for, file_restore
from workers.storage.browse.tree import Fault
from workers.storage.transfer.end import End
from workers.storage.transfer.ends import LOOK_S, Ends
from workers.storage.transfer.known import Known
from workers.storage.transfer.passes import Pass, Tally, compared
from workers.streams.terminals import AllocationTerminals

# A pass that sends no more than this, or than this part of the volume, has caught up.
LITTLE_BYTES: Final = 1 << 20
LITTLE_PART: Final = 0.01
PASSES_MAX: Final = 6
LAST_PASSES_MAX: Final = 3
# The codes of what another try would not change.
LASTING: Final = frozenset(
    (
        *("malformed", "too_deep", "no_room", "not_kept", "gone", "not_authorized", "unknown_behavior"),
        *("volume_exists", "not_taken", "older_release", "not_copied", "not_restored"),
    )
)


class Overtaken(Exception):
    """The transfer has got another state meanwhile."""


def transfer_work(key: int) -> None:
    """Do what a transfer needs now. After a fault that may pass, the sweep sends the task again."""
    rows = Transfer.objects.filter(pk=key, state__in=TRANSFER_OPEN)
    while transfer := rows.select_related("owner", "target", "source__node").first():
        try:
            _work(transfer)
        except Overtaken:
            continue
        except (Fault, Refusal) as fault:
            raise_if_stopping()
            if fault.code in LASTING or (transfer.snapshot and fault.code == "volume_mounted"):
                abort_transfer(transfer, TransferState.FAILED, str(fault))
            else:
                progress.defer_transfer(transfer, str(fault))
        except (OSError, RedisError, ExecutorError) as fault:
            progress.defer_transfer(transfer, str(fault))
        return


def _file_work(transfer: Transfer) -> None:
    def advanced(sent_bytes: int) -> None:
        _demand_unchanged(transfer)
        progress.record_transfer_progress(transfer, sent_bytes, 0, moved=True)

    progress.record_transfer_pass(transfer, total_bytes=file_restore(transfer, advanced), left_out="")
    set_transfer_state(transfer, TransferState.DONE)


def _work(transfer: Transfer) -> None:
    if transfer.path:
        _file_work(transfer)
        return
    source = progress.require_transfer_source(transfer)
    asked = progress.build_receive_request(transfer, source)
    if not (transfer.target.site and opened_there(transfer, asked)):
        if (copy := progress.open_transfer_copy(transfer, asked)) is None:
            return
        with ExitStack() as stack:
            work = Work(transfer, source, copy, stack)
            if transfer.state != TransferState.FINISHING and not transfer.snapshot:
                work.catch_up()
                return
            if not work.finish():
                return
        if transfer.snapshot:  # nothing writes to a backup, so its first pass is its last
            progress.require_transfer_source(transfer)
            if not set_transfer_state(transfer, TransferState.FINISHING):
                return
        if transfer.target.site:
            kept_there(transfer, asked)
    progress.complete_transfer(transfer, asked)


class Work:
    """The passes of one connection to both ends. They end with Overtaken if the transfer gets another state."""

    def __init__(self, transfer: Transfer, source: Volume, copy: Volume, stack: ExitStack) -> None:
        self._transfer, self._volumes = transfer, (source, copy)
        self._last = transfer.state == TransferState.FINISHING
        self._ends = Ends(partial(_demand_unchanged, transfer))
        self._fetched = fetched_for(transfer) if transfer.snapshot else None
        self._stored = 0.0
        self._unstored = self._received = 0
        self._source, self._target = stack.enter_context(self._opened("/"))
        stack.callback(self._store)
        hello = self._source.hello, self._target.hello
        known = known_folder() / transfer.key.hex
        if transfer.replace and not known.exists():
            self._target.ask(type(None), "clone")
        self._known = Known(known, hello[0].boot + hello[1].boot)
        # A volume that is restored in place keeps its own record.
        if (source.pk and not source.missing_at) if self._fetched else hello[0].seed != hello[1].seed:
            with self._opened(SEED) as (sender, receiver):
                record = sender.ask(type(None), "recall")[1]
                receiver.ask(type(None), "note", body=record)

    def _opened(self, what: str) -> AbstractContextManager[list[End]]:
        sender, receiver = (
            partial(AllocationTerminals().open_volume, volume.pk, ExecCommand(files=act, argv=(what,)))
            for volume, act in zip(self._volumes, ("send", "receive"), strict=True)
        )
        source, copy = self._volumes
        first = (
            ("the backup", self._fetched.sender)
            if self._fetched and what != SEED
            else (source.node.name, sender)
        )
        return self._ends.opened(first, (copy.node.name, receiver))

    def catch_up(self) -> None:
        """Run passes until little is left, or until they get no shorter."""
        before = None
        for _ in range(PASSES_MAX):
            began = time.monotonic()
            tally = self._pass()
            little = max(LITTLE_BYTES, tally.total_bytes * LITTLE_PART)
            if tally.sent_bytes <= little or (before is not None and tally.sent_bytes >= before):
                break
            before = tally.sent_bytes
        progress.mark_transfer_caught_up(self._transfer, time.monotonic() - began)

    def finish(self) -> bool:
        """Run the last pass, and return whether the copy is whole. It is not while something writes."""
        for _ in range(LAST_PASSES_MAX):
            tally = self._pass()
            steady, alike = compared(self._source, self._target)
            if (steady := steady and not tally.unsteady) and alike:
                return True
        if steady:
            raise Fault("not_kept", f"the file system of {self._target.name} does not keep all names apart")
        progress.handle_late_source_write(self._transfer)
        return False

    def _pass(self) -> Tally:
        work = Pass(self._source, self._target, self._known, self._advanced)
        if self._fetched:
            work.turned = partial(as_noted, self._fetched.owners)
        tally = work.run(last=self._last)
        self._store(advanced=True)
        left_out = ", ".join(f"{what} ({count})" for what, count in tally.left_out.items())
        progress.record_transfer_pass(self._transfer, total_bytes=tally.total_bytes, left_out=left_out)
        return tally

    def _advanced(self, sent_bytes: int) -> None:
        self._unstored += sent_bytes
        if time.monotonic() - self._stored > LOOK_S:
            self._store(advanced=True)

    def _store(self, *, advanced: bool = False) -> None:
        received = self._source.received + self._target.received
        final = received - self._received if self._last else 0
        progress.record_transfer_progress(
            self._transfer, self._unstored, final, moved=advanced or self._unstored > 0
        )
        self._unstored, self._received, self._stored = 0, received, time.monotonic()


def _demand_unchanged(transfer: Transfer) -> None:
    if not Transfer.objects.filter(pk=transfer.pk, state=transfer.state).exists():
        raise Overtaken


def known_folder() -> Path:
    """Return the folder in which each transfer has the file of `Known`."""
    folder: Path = settings.DMS_HOME.path("run", "transfers")
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    return folder


def known_forget() -> None:
    """Delete what ended transfers have known."""
    files = list(known_folder().iterdir())
    if files:
        keys = {
            key.hex for key in Transfer.objects.filter(state__in=TRANSFER_OPEN).values_list("key", flat=True)
        }
        for path in files:
            if path.name not in keys:
                path.unlink(missing_ok=True)
