"""Periodic measurements of a node. Each task is short and never runs twice at once."""

from __future__ import annotations

from functools import cache

from celery import shared_task

from node.selectors import local_node
from workers.executors.services import ExternalContainerWatch
from workers.runner.reconciliation import end_idle
from workers.runner.samples import Sampler
from workers.runtime.alone import alone


@cache
def sampler() -> Sampler:
    """Return the sampler of this process, which remembers the previous readings."""
    return Sampler(local_node())


@cache
def watch() -> ExternalContainerWatch:
    """Return the watch of this process, which remembers the previous readings."""
    return ExternalContainerWatch(local_node())


@shared_task
@alone
def sample() -> None:
    """Sample what this node's allocations use."""
    sampler().turn()


@shared_task
@alone
def idle() -> None:
    """Look for allocations that leave their GPUs idle."""
    end_idle(local_node())


@shared_task(name="workers.tasks.stats.foreign")
@alone
def external_containers() -> None:
    """Record the external containers on this machine's engines."""
    watch().turn()
