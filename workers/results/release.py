"""Tells the node or site that ran a job that its results are safe here, so that it frees its disk."""

import logging
from datetime import datetime, timedelta
from typing import Final

from django.db.models import Q, QuerySet

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.models import Allocation, ResultsVersion
from deployments.models.allocation import END_KNOWN_AT
from deployments.remote.services.routing import route_to_destination
from deployments.results.release import (
    FREE_RESULTS_TASK,
    build_release_path,
    require_results_destination,
)
from deployments.results.retention import list_instances_with_results_elsewhere
from deployments.uploads.messages import ReleaseRequest
from node.models import Peer
from node.selectors import local_node
from node.wake import enqueue_now, format_node_queue
from workers.results.store import ResultsStore

logger = logging.getLogger(__name__)
OVERDUE_MAX: Final = 100


def release_collected_results(allocation_id: str) -> None:
    """Release the versions of an instance that have come from elsewhere. The sweep repeats this after a failure."""
    rows = _list_unreleased_versions().filter(allocation=allocation_id)
    if not (versions := list(filter(_is_safe_here, rows.select_related("allocation__node")))):
        return
    allocation = versions[0].allocation
    if allocation.node.site:
        request = ReleaseRequest(bundles=[version.digest for version in versions]).wire()
        try:
            to, path = require_results_destination(allocation), build_release_path(allocation.deployment_id)
            route_to_destination(to, path, request, timeout_s=NUMBERS.files_answer_s)
        except Refusal as refusal:
            logger.info("releasing the results of %s: %s", allocation_id, refusal.detail)
            if refusal.code != "not_found":
                return
    ResultsVersion.objects.filter(pk__in=[version.pk for version in versions]).update(is_collected=True)
    if not allocation.node.site:
        enqueue_now(FREE_RESULTS_TASK, queue=format_node_queue(allocation.node_id))


def _list_unreleased_versions() -> QuerySet[ResultsVersion]:
    versions = ResultsVersion.objects.filter(is_final=True, is_collected=False).exclude(digest="")
    return versions.exclude(allocation__node=local_node())


def _is_safe_here(version: ResultsVersion) -> bool:
    """Return whether the site has a version. With a storage, this disk is only a cache, and another host may lead."""
    store = ResultsStore.for_job(version.allocation)
    if stored := store.site_storage:
        return stored.has_bundle_row(version.digest)
    return store.is_complete(version.digest)


def list_overdue_instances(now: datetime) -> list[str]:
    """Return some instances whose results nobody waits for any more, or whose release has failed.

    They are drawn by lot, so that those of a machine that never answers do not keep the others back.
    """
    late = list_instances_with_results_elsewhere().alias(known_end=END_KNOWN_AT)
    late = late.filter(known_end__lte=now - timedelta(seconds=NUMBERS.results_late_s))
    offline = [peer.did for peer in Peer.objects.all() if peer.state == "unreachable"]
    instances = Allocation.objects.filter(
        Q(pk__in=late.values("pk")) | Q(pk__in=_list_unreleased_versions().values("allocation"))
    )
    return list(
        instances.exclude(node__site__in=offline).order_by("?").values_list("pk", flat=True)[:OVERDUE_MAX]
    )
