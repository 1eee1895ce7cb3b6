"""The names of the site and the domains of services, remembered for a moment, because every request asks for them."""

import logging
import time
from collections.abc import Callable

from django.db import DatabaseError, close_old_connections

from capabilities.config.numbers import NUMBERS
from capabilities.rules.single_flight import SingleFlight
from deployments.addresses.publishing import list_custom_domains
from dmsweb.request_threads import run_in_request_thread
from node.site.rules import PublicNames
from node.site.selectors import load_public_names

logger = logging.getLogger(__name__)


class CachedValue[Known]:
    """A value from the database as this process knows it. `last` stays while the database cannot be read."""

    def __init__(self, read: Callable[[], Known], first: Known, kept_s: float) -> None:
        self.last = first
        self._read, self._kept_s = read, kept_s
        self._until = 0.0
        self._reads = SingleFlight[Known]()

    async def get_fresh(self) -> Known:
        """Return the value, and read it first if it is old. Requests that come meanwhile wait for the same read."""
        if self._until < time.monotonic():
            try:
                self.last = await self._reads.run(
                    None, lambda: run_in_request_thread(self._read_from_database)
                )
            except DatabaseError as error:
                logger.warning("the names of the site and its services: %s", error)
            self._until = time.monotonic() + self._kept_s
        return self.last

    def _read_from_database(self) -> Known:
        close_old_connections()
        try:
            return self._read()
        finally:
            close_old_connections()


# The names of web addresses by domain.
DOMAINS: CachedValue[dict[str, str]] = CachedValue(list_custom_domains, {}, NUMBERS.visit_recheck_s)
# `dmsweb.site.middleware` renews this for each request that needs it.
PUBLIC_NAMES = CachedValue(load_public_names, PublicNames(), NUMBERS.site_address_kept_s)
