"""Tasks of the orchestrator: advance a deployment, use free resources, and make the runs and versions that are due."""

from uuid import UUID

from celery import shared_task
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.arrays.feeder import advance_array
from deployments.arrays.task_deployments import FEED_TASK
from deployments.chains.release import advance_waiting_work
from deployments.chains.selectors import list_due_waiters
from deployments.engine.advance import (
    RESOURCES_FREED_TASK,
    handle_freed_remote_capacity,
    handle_freed_resources,
)
from deployments.engine.apply import REMOTE_CAPACITY_TASK
from deployments.hooks.redeploy import list_due_hooks, process_hook_calls
from deployments.hooks.services import APPLY_TASK
from deployments.models import Array, Deployment, Hook
from deployments.rules.states import ArrayState, Desired
from deployments.scaling.services import autoscale_deployment
from deployments.schedules.clock import STEP_TASK, advance_schedule, wake_due_schedules
from deployments.selectors import build_launched_filter
from deployments.services.stop import ADVANCE_TASK
from deployments.shells.job_start import CLOSE_SHELL
from deployments.shells.services import (
    close_shell_for_start,
    close_shell_if_unused,
    list_unsettled_shells,
)
from deployments.sleep.selectors import load_instance_activities
from deployments.sleep.services import refresh_and_list_idle, sleep_if_due
from node.models import Node
from node.selectors import host_node
from node.wake import NETWORK_QUEUE
from workers.results.chained import apply_results_to_upload, bundle_results
from workers.results.remote import has_pending_output
from workers.runner.reconciliation import log_and_suppress
from workers.runner.sync import get_local_runner
from workers.runtime.pool import PEER_REQUESTS, STEPS, Lane, build_holder_lookup, send_once
from workers.runtime.task_locks import run_exclusively

FOLLOW = "workers.tasks.orchestrate.follow"
CHAINS = Lane("chains", NUMBERS.transfers_at_once)
HOOKS = Lane("hooks", NUMBERS.git_fetches_at_once)


@shared_task(name=ADVANCE_TASK)
def advance_deployments(*deployment_ids: str) -> None:
    """Advance deployments as far as possible, together with others that are due."""
    get_local_runner().advance(deployment_ids)


@shared_task(name=RESOURCES_FREED_TASK)
@STEPS()
def use_freed_resources(node_id: str) -> None:
    """Do what is possible now that resources of the node have become free. They are for the site's queue, too."""
    for node in Node.objects.select_related("identity").filter(pk=node_id):
        handle_freed_resources(node)
        if (host := host_node()) != node:
            handle_freed_resources(host)


@shared_task(name=REMOTE_CAPACITY_TASK)
@STEPS()
@run_exclusively
def use_freed_remote_capacity(node_id: str) -> None:
    """Let the queue of the node use the room that its work has left on another site."""
    handle_freed_remote_capacity(UUID(node_id))


@shared_task(name=FEED_TASK)
@STEPS()
@run_exclusively
def feed_array(array_id: str) -> None:
    """Settle the tries of an array, and submit its next tasks."""
    advance_array(array_id, has_pending_output, timezone.now())


@shared_task(name=FOLLOW)
@CHAINS()
@run_exclusively
def release_waiting_work(key: str) -> None:
    """Release a deployment or an array if what it waits for has ended. Large results take a while."""
    advance_waiting_work(key, has_pending_output, bundle_results, apply_results_to_upload)


@shared_task(name="workers.tasks.orchestrate.arrays")
@run_exclusively
def sweep_arrays_and_chains() -> None:
    """Feed every running array: a pause may be over, a machine lost, or a wake-up missing. Look at chains, too."""
    for key in Array.objects.filter(state=ArrayState.RUNNING).values_list("pk", flat=True):
        send_once(FEED_TASK, key, queue="orchestrator")
    for key in list_due_waiters():
        send_once(FOLLOW, key, queue=NETWORK_QUEUE)


@shared_task(name=APPLY_TASK)
@HOOKS(build_holder_lookup(Hook, "maker_id"))
@run_exclusively
def apply_hook(hook_id: int) -> None:
    """Apply the deployment of a hook once for all calls that wait."""
    process_hook_calls(hook_id)


@shared_task(name="workers.tasks.orchestrate.hooks")
@run_exclusively
def sweep_hooks() -> None:
    """Send the hooks whose calls have waited for an update, for their next try, or for a lost message."""
    for key in list_due_hooks(timezone.now()):
        send_once(APPLY_TASK, key, queue=NETWORK_QUEUE)


@shared_task(name="workers.tasks.orchestrate.schedules")
@run_exclusively
def sweep_schedules() -> None:
    """Wake a worker for each schedule that is due."""
    wake_due_schedules(timezone.now())


@shared_task(name=STEP_TASK)
@PEER_REQUESTS()
def start_due_runs(schedule_id: str) -> None:
    """Store and start the due runs of a schedule. The price of a run may need the bids of other sites."""
    advance_schedule(schedule_id, timezone.now())


@shared_task(name="workers.tasks.orchestrate.demand")
@run_exclusively
def scale_on_demand_deployments() -> None:
    """Let copies follow their load, put idle deployments to sleep, and end unused shells. Sleepers cost no query."""
    now = timezone.now()
    awake = list(Deployment.objects.filter(build_launched_filter(), on_demand=True, desired=Desired.RUN))
    activities = load_instance_activities(awake, now)
    for deployment in refresh_and_list_idle(awake, activities, now):
        with log_and_suppress("putting to sleep", deployment.pk):
            sleep_if_due(deployment, now)
    for deployment in awake:
        with log_and_suppress("scaling", deployment.pk):
            autoscale_deployment(deployment, activities, now)
    for shell in list_unsettled_shells():
        with log_and_suppress("closing the shell", str(shell.deployment_id)):
            close_shell_if_unused(shell, now)


@shared_task(name=CLOSE_SHELL)
@run_exclusively
def close_shell(shell_id: int) -> None:
    """Close the shell of a job that is to start."""
    close_shell_for_start(shell_id)
