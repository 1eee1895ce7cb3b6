"""Checks a right again for as long as a connection uses it. Every long connection of the web server comes here.

A check runs when one of the accounts on which the right rests has changed. It also runs at intervals, for what nobody
announces: an expiry, a revoked grant, a lost message.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from typing import Any

from channels.db import database_sync_to_async
from channels.layers import get_channel_layer
from django.db import DatabaseError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.sharing.checks import AccessCheck
from dmsweb.sockets.access import PeerSiteAccess, UserAccess
from node.pages.live import format_account_group

logger = logging.getLogger(__name__)
ACCESS_ENDED = 4401
# Most connections end sooner, and then cost neither a check nor a subscription.
SHORT_S = 0.25
AccessRecheck = Callable[[], Awaitable[Refusal | None]]


class AccessEndedError(Refusal):
    """The right to a connection has ended while it was open."""


def build_access_recheck(access: UserAccess | PeerSiteAccess, check: AccessCheck) -> AccessRecheck:
    """Return the look at a login and at what `check` asks of its identity."""
    recheck: AccessRecheck = database_sync_to_async(lambda: access.find_refusal() or check(access.identity))
    return recheck


async def wait_for_access_end(recheck: AccessRecheck, users: Iterable[int], every_s: float = 0.0) -> Refusal:
    """Wait until `recheck` refuses, and return why. `users` are the accounts on which the right rests."""
    await asyncio.sleep(SHORT_S)
    changed = asyncio.Event()
    listener = asyncio.create_task(
        _listen_for_changes([format_account_group(user) for user in users if user], changed)
    )
    try:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(every_s or NUMBERS.socket_recheck_s):
                    await changed.wait()
            changed.clear()
            try:
                if refusal := await recheck():
                    return refusal
            except DatabaseError as error:
                logger.warning("the right to a connection is checked later: %s", error)
            except Exception:
                logger.exception("the right to a connection cannot be checked")
                return Refusal("check_failed", "the site cannot check your right any more", status=500)
    finally:
        listener.cancel()


async def _listen_for_changes(groups: list[str], changed: asyncio.Event) -> None:
    """Set `changed` for each message to the groups, and once at first: a change may have come before."""
    layer = get_channel_layer()
    try:
        channel = await layer.new_channel()
        try:
            for group in groups:
                await layer.group_add(group, channel)
            while True:
                changed.set()
                await layer.receive(channel)
        finally:
            for group in groups:
                await layer.group_discard(group, channel)
    except Exception as error:  # noqa: BLE001 - whatever the broker's client raises; the intervals remain
        logger.warning("changes of accounts are noticed later: %s", error)


@asynccontextmanager
async def cancel_when_access_ends(
    recheck: AccessRecheck, users: Iterable[int], every_s: float = 0.0
) -> AsyncIterator[None]:
    """Cancel the block and raise AccessEndedError when `recheck` refuses."""
    block = asyncio.timeout(None)

    async def watch() -> Refusal:
        refusal = await wait_for_access_end(recheck, users, every_s)
        block.reschedule(0)
        return refusal

    watching = asyncio.create_task(watch())
    try:
        async with block:
            yield
    except TimeoutError:
        if not block.expired():
            raise
        reason = watching.result()
        raise AccessEndedError(
            reason.code, reason.detail, status=reason.status, hint=reason.hint, **reason.members
        ) from None
    finally:
        watching.cancel()


class AccessWatchMixin:
    """A mixin for consumers that closes the socket when its right ends.

    Consumers call `watch` after accepting and `unwatch` at the end.
    """

    close: Any
    _watching: asyncio.Task[None] | None = None

    def watch(self, access: UserAccess | PeerSiteAccess, recheck: AccessRecheck) -> None:
        """Begin to check the right."""
        self._watching = asyncio.create_task(self._close_when_access_ends(recheck, access.user))

    def unwatch(self) -> None:
        """Stop checking."""
        if self._watching is not None:
            self._watching.cancel()

    def stop(self) -> None:
        """Stop the work of the socket. Closing comes later, because it waits for a client that does not read."""

    async def _close_when_access_ends(self, recheck: AccessRecheck, user: int) -> None:
        await wait_for_access_end(recheck, [user])
        self.stop()
        await self.close(ACCESS_ENDED)
