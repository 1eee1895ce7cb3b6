"""Tasks of the orchestrator: advance a deployment, use free resources, and make the runs and versions that are due."""

from __future__ import annotations

from uuid import UUID

from celery import shared_task
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.engine.freed_resources import freed_elsewhere, resources_freed
from deployments.lifecycle.array.feeding import array_feed
from deployments.lifecycle.chain.releasing import waiter_follow
from deployments.lifecycle.chain.selectors import waiters_due
from deployments.lifecycle.hook.applying import hook_apply, hooks_due
from deployments.lifecycle.hook.calls import APPLY
from deployments.lifecycle.scaling.services import copies_follow
from deployments.lifecycle.schedule.clock import schedule_advance, schedules_sweep
from deployments.lifecycle.sleep.selectors import activities_of
from deployments.lifecycle.sleep.services import idle_among, sleep_if_due
from deployments.models import Array, Deployment, Hook
from deployments.rules.states import ArrayState, Desired
from deployments.selectors import launched
from deployments.services.series import FEED
from node.models import Node
from node.selectors import host_node
from node.wake import NETWORK_QUEUE
from workers.remote.results import awaited
from workers.runner.reconciliation import guarded
from workers.runner.sync import local_runner
from workers.runtime.alone import alone
from workers.runtime.pool import ASKS, STEPS, Lane, holder_in, send_once
from workers.storage.files.gathering import gather

FOLLOW = "workers.tasks.orchestrate.follow"
CHAINS = Lane("chains", NUMBERS.transfers_at_once)
HOOKS = Lane("hooks", NUMBERS.git_fetches_at_once)


@shared_task
def advance(*deployment_ids: str) -> None:
    """Advance deployments as far as possible, together with others that are due."""
    local_runner().advance(deployment_ids)


@shared_task
@STEPS()
def room(node_id: str) -> None:
    """Do what is possible now that resources of the node have become free. They are for the site's queue, too."""
    for node in Node.objects.select_related("identity").filter(pk=node_id):
        resources_freed(node)
        if (host := host_node()) != node:
            resources_freed(host)


@shared_task
@STEPS()
@alone
def room_elsewhere(node_id: str) -> None:
    """Let the queue of the node use the room that its work has left on another site."""
    freed_elsewhere(UUID(node_id))


@shared_task(name=FEED)
@STEPS()
@alone
def feed(array_id: str) -> None:
    """Settle the tries of an array, and submit its next tasks."""
    array_feed(array_id, awaited, timezone.now())


@shared_task(name=FOLLOW)
@CHAINS()
@alone
def follow(key: str) -> None:
    """Release a deployment or an array if what it waits for has ended. Large results take a while."""
    waiter_follow(key, awaited, gather)


@shared_task
@alone
def arrays() -> None:
    """Feed every running array: a pause may be over, a machine lost, or a wake-up missing. Look at chains, too."""
    for key in Array.objects.filter(state=ArrayState.RUNNING).values_list("pk", flat=True):
        send_once(FEED, key, queue="orchestrator")
    for key in waiters_due():
        send_once(FOLLOW, key, queue=NETWORK_QUEUE)


@shared_task
@HOOKS(holder_in(Hook, "maker_id"))
@alone
def hook(hook_id: int) -> None:
    """Apply the deployment of a hook once for all calls that wait."""
    hook_apply(hook_id)


@shared_task
@alone
def hooks() -> None:
    """Send the hooks whose calls have waited for an update, for their next try, or for a lost message."""
    for key in hooks_due(timezone.now()):
        send_once(APPLY, key, queue=NETWORK_QUEUE)


@shared_task
@alone
def schedules() -> None:
    """Wake a worker for each schedule that is due."""
    schedules_sweep(timezone.now())


@shared_task
@ASKS()
def schedule_step(schedule_id: str) -> None:
    """Store and start the due runs of a schedule. The price of a run may need the bids of other sites."""
    schedule_advance(schedule_id, timezone.now())


@shared_task
@alone
def demand() -> None:
    """Let copies follow their load, and put idle deployments to sleep. Those that sleep cost no query."""
    now = timezone.now()
    awake = list(Deployment.objects.filter(launched(), on_demand=True, desired=Desired.RUN))
    activities = activities_of(awake, now)
    for deployment in idle_among(awake, activities, now):
        with guarded("putting to sleep", deployment.pk):
            sleep_if_due(deployment, now)
    for deployment in awake:
        with guarded("scaling", deployment.pk):
            copies_follow(deployment, activities, now)
