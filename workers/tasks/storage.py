"""Tasks about the site's storage, on the queue `network`. Safe to run twice."""

from celery import shared_task

from node.storage.services import TEND
from workers.results.conversion import CONVERT_ARCHIVES, convert_deployment_archives
from workers.runtime.pool import Lane
from workers.runtime.task_locks import run_exclusively
from workers.storage import maintenance

MOVING = Lane("the site's storage", 1)
CONVERTING = Lane("results of earlier releases", 2)


@shared_task(name=TEND)
@MOVING()
@run_exclusively
def maintain_storage() -> None:
    """Go on with a move, and delete what was dropped."""
    maintenance.maintain_site_storage()


@shared_task(name=CONVERT_ARCHIVES)
@CONVERTING()
@run_exclusively
def convert_results(deployment_id: str) -> None:
    """Convert the results of an earlier release that are too large for a request to wait for."""
    convert_deployment_archives(deployment_id)
