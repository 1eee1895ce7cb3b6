"""Tasks about the site's storage, on the queue `network`. Safe to run twice."""

from __future__ import annotations

from celery import shared_task

from deployments.lifecycle.allocation.selectors import load_supply_holder
from deployments.models import Allocation
from node.storage.services import TEND
from workers.remote.results import FETCH_STORED
from workers.runtime.pool import Lane
from workers.runtime.task_locks import run_exclusively
from workers.storage.site import maintenance
from workers.storage.site.attempts import fetch_stored_results

MOVING = Lane("the site's storage", 1)
FETCHING = Lane("results from the storage", 2)


@shared_task(name=TEND)
@MOVING()
@run_exclusively
def tend() -> None:
    """Go on with a move, and delete what was dropped."""
    maintenance.maintain_site_storage()


@shared_task(name=FETCH_STORED)
@FETCHING(load_supply_holder)
@run_exclusively
def fetch_results(allocation_id: str) -> None:
    """Bring results into the home that are too large for a request to wait for."""
    for allocation in Allocation.objects.filter(pk=allocation_id):
        fetch_stored_results(allocation)
