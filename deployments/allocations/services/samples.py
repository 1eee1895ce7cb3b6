"""Resource samples in the database: written in bulk, thinned after a day, deleted after a week."""

import logging
from collections.abc import Iterable
from datetime import datetime, timedelta

from django.db import IntegrityError, transaction
from django.db.models import Q

from capabilities.config.numbers import NUMBERS
from deployments.models import Allocation, AllocationSample
from node.pages.live import publish_live_update

logger = logging.getLogger(__name__)
DELETE_BATCH_SIZE = 5_000


def store_allocation_samples(samples: Iterable[AllocationSample]) -> int:
    """Store the samples of allocations that still exist, and update open pages. Return the number of samples."""
    by_allocation = {sample.allocation_id: sample for sample in samples}
    if not by_allocation:
        return 0
    try:
        with transaction.atomic():
            deployment_ids = dict(
                Allocation.objects.filter(pk__in=by_allocation).order_by().values_list("pk", "deployment_id")
            )
            AllocationSample.objects.bulk_create([by_allocation[key] for key in deployment_ids])
            publish_live_update(*{f"stats.{deployment}" for deployment in deployment_ids.values()})
    except IntegrityError:
        # An allocation was deleted at this moment. The next samples follow in a few seconds.
        logger.info("a round of samples was not stored: an allocation has just been deleted")
        return 0
    return len(deployment_ids)


def is_first_in_step(now: datetime, before: datetime | None) -> bool:
    """Return whether a sample at `now` is the first of its time step. That one is kept when the others are deleted."""
    step = NUMBERS.allocation_samples_step_s
    return before is None or int(now.timestamp()) // step != int(before.timestamp()) // step


def prune_allocation_samples(now: datetime) -> int:
    """Delete old samples and return their number.

    After a day, one sample for each time step remains; after a week, none.
    """
    raw_cutoff = now - timedelta(seconds=NUMBERS.allocation_samples_raw_s)
    kept_cutoff = now - timedelta(seconds=NUMBERS.allocation_samples_kept_s)
    old = AllocationSample.objects.filter(Q(kept=False, at__lt=raw_cutoff) | Q(kept=True, at__lt=kept_cutoff))
    deleted = 0
    while keys := list(old.order_by("at").values_list("pk", flat=True)[:DELETE_BATCH_SIZE]):
        deleted += AllocationSample.objects.filter(pk__in=keys).delete()[0]
    return deleted
