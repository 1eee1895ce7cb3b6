"""Does the same work for several things at once, so that one which fails does not fail the others."""

import logging
from collections.abc import Callable, Sequence

from django.db import OperationalError

logger = logging.getLogger(__name__)


def run_batch_isolating_failures[Item](
    work: Callable[[Sequence[Item]], None], items: Sequence[Item]
) -> list[Item]:
    """Do the work, which is one transaction, for all items. If that fails, do it for each; return those that fail.

    A database that is away or full would fail them all, so its error ends the call.
    """
    try:
        work(items)
    except Exception as error:
        if len(items) > 1:
            return [failed for item in items for failed in run_batch_isolating_failures(work, [item])]
        if isinstance(error, OperationalError):
            raise
        logger.exception("%s", items[0])
        return list(items)
    return []
