"""The domains of services, remembered for some seconds, because every request asks for them."""

from __future__ import annotations

import asyncio
import logging
import time

from django.db import DatabaseError, close_old_connections

from capabilities.rules.numbers import NUMBERS
from deployments.open.publishing import domains
from dmsweb.proxy.rules.hosts import split
from dmsweb.request_threads import in_request_thread

logger = logging.getLogger(__name__)


class Domains:
    """The names of web addresses by domain, as this process knows them."""

    def __init__(self) -> None:
        self._names: dict[str, str] = {}
        self._until = 0.0
        self._reading: asyncio.Future[dict[str, str]] | None = None

    async def name_at(self, host: str) -> str | None:
        """Return the name of the web address to which a Host header belongs, None if it is of no service."""
        if self._until < time.monotonic():
            if self._reading is None:
                self._reading = asyncio.ensure_future(in_request_thread(_read))
            try:
                self._names = await asyncio.shield(self._reading)
            except DatabaseError as fault:
                logger.warning("the domains of services: %s", fault)
            self._reading = None
            self._until = time.monotonic() + NUMBERS.visit_recheck_s
        return self._names.get(split(host)[0])


def _read() -> dict[str, str]:
    close_old_connections()
    try:
        return domains()
    finally:
        close_old_connections()


DOMAINS = Domains()
