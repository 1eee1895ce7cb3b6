"""Decides who may use a service in a browser. It looks up the visit of each request, and ends connections in time.

Every request is checked. The result of a check counts for some seconds, because a page causes a hundred requests at
once, and is forgotten at once when the account changes: a logout, another role, another password.
"""

from __future__ import annotations

import asyncio
import logging
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from functools import partial

from channels.layers import get_channel_layer
from django.conf import settings
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.connections import close_database_connection
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.single_flight import SingleFlight
from capabilities.rules.supplies import Holder
from deployments.access.open.publishing import allows_anonymous_visit
from deployments.access.open.routes import resolve_service_name
from deployments.access.open.selectors import query_web_addresses, resolve_address_access
from deployments.access.open.services import PortTicket, find_port_refusal
from deployments.access.open.token.services import find_service_token
from deployments.access.open.visits import find_address_allocation, find_visit
from deployments.models import Access
from dmsweb.accounts.token.services import api_token_with
from dmsweb.sockets.access import Entrance
from dmsweb.sockets.watch import watched
from node.actors.rules.limits import compute_rate_limit_key
from node.pages.live import format_account_group

logger = logging.getLogger(__name__)
KEPT_MAX = 10_000
AGAIN_S = 1.0
_threads = ThreadPoolExecutor(4, thread_name_prefix="visit")


@dataclass(frozen=True, slots=True)
class Target:
    """The port of a service to which a request goes.

    `public`: everybody may open it, so a request of any page may pass. `visitor` is the person who has come, if
    they are logged in or have created the token. `has_api_token`: the key's `bearer` is one of this site.
    """

    deployment: str
    service: str
    port: int
    public: bool = False
    owner: int = 0
    visitor: int = 0
    visitor_name: str = "a visitor"
    token_key: str = ""
    has_api_token: bool = False

    def holder(self, address: str) -> Holder:
        """Return for whom a connection from this IP address counts. Strangers share one part for each publisher."""
        return (
            (self.visitor,)
            if self.visitor
            else (("visitors", self.owner), (self.deployment, self.service), compute_rate_limit_key(address))
        )


class NotEntered(Exception):
    """The browser has no visit, or its login has ended: the site must let it in first."""


@dataclass(frozen=True, slots=True)
class Key:
    """A service, and the cookie of a visit to it or a program's token. Without a name, the token names the service."""

    name: str
    cookie: str
    token: str = ""
    bearer: str = ""


@dataclass(slots=True)
class Kept:
    """The result of a check, and the accounts that it depends on. `deployment` is the one at the address, if any."""

    result: Target | Exception
    users: tuple[int, ...]
    until: float
    deployment: str = ""


@dataclass(slots=True)
class Gate:
    """The checks of this process."""

    _kept: dict[Key, Kept] = field(default_factory=dict)
    _checks: SingleFlight[Kept] = field(default_factory=SingleFlight)
    _hearing: asyncio.Task[None] | None = None
    _groups: set[str] = field(default_factory=set)
    _channel: str = ""
    _beginning: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def admit(self, key: Key) -> Target:
        """Return where a request goes. Raises NotEntered, or Refusal with the reason why there is no way."""
        kept = await self._known(key)
        if isinstance(kept.result, Exception):
            raise kept.result
        return kept.result

    async def together(self, name: str, other: str) -> bool:
        """Say whether two web addresses lead to the same deployment."""
        first, second = [(await self._known(Key(one, ""))).deployment for one in (name, other)]
        return bool(first) and first == second

    async def _known(self, key: Key) -> Kept:
        kept = self._kept.get(key)
        return await self._look(key) if kept is None or kept.until < time.monotonic() else kept

    async def _look(self, key: Key) -> Kept:
        """Check once for all requests that wait for the same result."""
        loop = asyncio.get_running_loop()
        kept = await self._checks.run(key, lambda: loop.run_in_executor(_threads, _checked, key))
        while len(self._kept) >= KEPT_MAX:
            del self._kept[next(iter(self._kept))]
        self._kept[key] = kept
        for user in kept.users:
            await self._listen(format_account_group(user))
        return kept

    def watched(self, key: Key) -> AbstractAsyncContextManager[None]:
        """Return the watch over a connection of a visit that has just been admitted."""
        kept = self._kept.get(key)
        return watched(partial(self._refused, key), kept.users if kept else ())

    async def _refused(self, key: Key) -> Refusal | None:
        """Return why a visit has lost the login or the right. A service that ends closes its connections itself."""
        result = (await self._look(key)).result
        if isinstance(result, NotEntered):
            return Refusal("not_entered", "Your login, your token or the publication has ended.", status=401)
        return result if isinstance(result, Refusal) and result.status in (403, 404) else None

    async def _listen(self, group: str) -> None:
        """Hear of changes of an account."""
        if group in self._groups:
            return
        async with self._beginning:
            try:
                if not self._channel:
                    self._channel = await get_channel_layer().new_channel()
                    self._hearing = asyncio.create_task(self._hear())
                await get_channel_layer().group_add(group, self._channel)
                self._groups.add(group)
            except Exception as fault:  # noqa: BLE001 - whatever the broker's client raises; results expire anyway
                logger.warning("changes of accounts are noticed later: %s", fault)

    async def _hear(self) -> None:
        while True:
            try:
                event = await get_channel_layer().receive(self._channel)
            except Exception as fault:  # noqa: BLE001 - whatever the broker's client raises
                logger.warning("changes of accounts are noticed later: %s", fault)
                await asyncio.sleep(AGAIN_S)
                continue
            for key, kept in list(self._kept.items()):
                if event["group"] in map(format_account_group, kept.users):
                    del self._kept[key]


def _checked(key: Key) -> Kept:
    people: list[Identity] = []
    allocation = None
    try:
        token = find_service_token(key.token, timezone.now()) if key.token else None
        if not key.name and token is None:
            raise NotEntered
        address = query_web_addresses().filter(name=key.name or (token and token.address.name)).first()
        if address is None:
            raise Refusal("not_found", "There is no service of this name.", status=404)
        identity, visitor = address.owner, 0
        people += [identity, address.published_by or identity]
        allocation = find_address_allocation(address)
        # The next version has no allocation while it waits for its place.
        meant = allocation.deployment_id if allocation else address.deployment_id
        if token and token.address_id == address.pk and (not allocation or token.deployment_id == meant):
            identity, visitor = token.identity, token.identity_id
            people.append(identity)
        elif not key.name:
            raise NotEntered
        elif not allows_anonymous_visit(address, meant, key.cookie, timezone.now()):
            visit = find_visit(key.name, key.cookie) if key.cookie else None
            if visit is None:
                raise NotEntered
            identity, visitor = visit.identity, visit.identity_id
            people.append(identity)
            if not Entrance(visit.identity, visit.user, session=visit.login).holds():
                raise NotEntered
        if allocation is None:
            text = (
                f"There is no service {address.service} in a deployment {address.deployment_name} any more."
            )
            raise Refusal("not_found", text, status=404)
        ticket = PortTicket(identity.pk, allocation.pk, address.port, site=False)
        if refusal := find_port_refusal(identity, ticket):
            raise refusal
        result: Target | Exception = Target(
            allocation.deployment_id,
            resolve_service_name(allocation),
            address.port,
            public=resolve_address_access(address, meant) == Access.EVERYBODY,
            owner=address.owner_id,
            visitor=visitor,
            visitor_name=identity.name if visitor else "a visitor",
            token_key=token.key if token and visitor else "",
            has_api_token=bool(key.bearer and api_token_with(key.bearer)),
        )
    except (NotEntered, Refusal) as fault:
        result = fault
    finally:
        close_database_connection()
    return Kept(
        result,
        tuple({one.user_id for one in people if one.user_id}),
        time.monotonic() + NUMBERS.visit_recheck_s,
        allocation.deployment_id if allocation else "",
    )


GATE = Gate()


def cookie_name(secure: bool, kind: str = "visit") -> str:
    """Return the name of the cookie `visit`, `call` or `copy`. With `__Host-`, no other host can set it."""
    return f"__Host-dms_{kind}" if secure else f"dms_{kind}_{settings.DMS_PORT}"
