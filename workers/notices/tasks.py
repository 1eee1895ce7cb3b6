"""Tasks that send notices, on the queue `network`."""

from celery import shared_task
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from node.models import Channel
from node.notices.channels import deliver_next_notice, list_due_channel_ids, route_new_notices
from node.notices.services import SWEEP
from node.wake import NETWORK_QUEUE, enqueue_on_commit
from workers.notices.senders import send_to_channel
from workers.runtime.pool import Lane, build_holder_lookup, send_once
from workers.runtime.task_locks import run_exclusively

NOTICES = Lane("notices", NUMBERS.notices_at_once)


@shared_task(name=SWEEP)
@run_exclusively
def sweep_notices() -> None:
    """Give new notices to their channels, and send a task for each channel that has something due."""
    route_new_notices()
    for key in list_due_channel_ids(timezone.now()):
        send_once(deliver_notice.name, key, queue=NETWORK_QUEUE)


@shared_task(name="workers.notice.tasks.deliver")
@NOTICES(build_holder_lookup(Channel))
@run_exclusively
def deliver_notice(channel_pk: int) -> None:
    """Try one delivery. The next one queues behind other people's, so a slow receiver keeps no thread for long."""
    if deliver_next_notice(channel_pk, send_to_channel):
        enqueue_on_commit(deliver_notice.name, channel_pk, queue=NETWORK_QUEUE)
