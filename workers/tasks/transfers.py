"""Tasks that copy volumes, on the queue `network`. Last passes have a lane of their own: services wait for them."""

from __future__ import annotations

from celery import shared_task
from django.utils import timezone

from capabilities.rules.numbers import NUMBERS
from deployments.models import Transfer
from deployments.rules.states import TransferState
from deployments.transfer.progress import transfers_due
from deployments.transfer.services import COPY, FINISH
from node.wake import NETWORK
from workers.runtime.alone import alone
from workers.runtime.pool import Lane, holder_in, send_once
from workers.transfer.services import known_forget, transfer_work

COPIES = Lane("copies", NUMBERS.transfers_at_once)
LAST_PASSES = Lane("last passes", NUMBERS.transfers_at_once)
_work = alone(transfer_work)


@shared_task(name=COPY)
@COPIES(holder_in(Transfer))
def copy(transfer_id: int) -> None:
    """Copy a volume until little is left."""
    _work(transfer_id)


@shared_task(name=FINISH)
@LAST_PASSES(holder_in(Transfer))
def finish(transfer_id: int) -> None:
    """Copy the rest of a volume."""
    _work(transfer_id)


@shared_task
@alone
def sweep() -> None:
    """Send the task of each transfer that is due."""
    for transfer in transfers_due(timezone.now()):
        task = FINISH if transfer.state == TransferState.FINISHING else COPY
        send_once(task, transfer.pk, queue=NETWORK)
    known_forget()
