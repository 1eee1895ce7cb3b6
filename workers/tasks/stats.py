"""Periodic measurements of a node. Each task is short and never runs twice at once."""

from functools import cache

from celery import shared_task

from node.selectors import local_node
from workers.executors.services import ExternalContainerWatch
from workers.runner.reconciliation import evict_idle_gpu_attempts
from workers.runner.samples import Sampler
from workers.runner.sleep_lock import SleepLock
from workers.runtime.task_locks import run_exclusively


@cache
def get_sampler() -> Sampler:
    """Return the sampler of this process, which remembers the previous readings."""
    return Sampler(local_node())


@cache
def get_sleep_lock() -> SleepLock:
    """Return the sleep lock of this process."""
    return SleepLock(local_node())


@cache
def get_external_watch() -> ExternalContainerWatch:
    """Return the watch of this process, which remembers the previous readings."""
    return ExternalContainerWatch(local_node())


@shared_task(name="workers.tasks.stats.sample")
@run_exclusively
def sample_allocations() -> None:
    """Sample what this node's allocations use, and keep the machine awake for them."""
    get_sleep_lock().acquire_if_needed()
    get_sampler().sample_allocations()


@shared_task(name="workers.tasks.stats.idle")
@run_exclusively
def evict_idle_gpu_allocations() -> None:
    """Look for allocations that leave their GPUs idle."""
    evict_idle_gpu_attempts(local_node())


@shared_task(name="workers.tasks.stats.foreign")
@run_exclusively
def record_external_containers() -> None:
    """Record the external containers on this machine's engines."""
    get_external_watch().poll()
