"""Decides who may use a service in a browser. It looks up the visit of each request, and ends connections in time.

Every request is checked. The result of a check counts for some seconds, because a page causes a hundred requests at
once, and is forgotten at once when the account changes: a logout, another role, another password.
"""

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
from deployments.addresses.publishing import allows_anonymous_visit
from deployments.addresses.routes import resolve_service_name
from deployments.addresses.selectors import query_web_addresses, resolve_address_access
from deployments.addresses.services import PortTicket, find_port_refusal, find_service_token
from deployments.addresses.visits import find_address_allocation, find_visit
from deployments.models import Access
from dmsweb.accounts.token.services import find_api_token
from dmsweb.sockets.access import UserAccess, cancel_when_access_ends
from node.actors.rules.limits import compute_rate_limit_key
from node.pages.live import format_account_group

logger = logging.getLogger(__name__)
CACHED_MAX = 10_000
RETRY_S = 1.0
_threads = ThreadPoolExecutor(4, thread_name_prefix="visit")


@dataclass(frozen=True, slots=True)
class ProxyTarget:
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

    def get_limit_holder(self, address: str) -> Holder:
        """Return for whom a connection from this IP address counts. Strangers share one part for each publisher."""
        return (
            (self.visitor,)
            if self.visitor
            else (("visitors", self.owner), (self.deployment, self.service), compute_rate_limit_key(address))
        )


class VisitRequiredError(Exception):
    """The browser has no visit, or its login has ended: the site must let it in first."""


@dataclass(frozen=True, slots=True)
class VisitKey:
    """A service, and the cookie of a visit to it or a program's token. Without a name, the token names the service."""

    name: str
    cookie: str
    token: str = ""
    bearer: str = ""


@dataclass(slots=True)
class CachedDecision:
    """The result of a check, and the accounts that it depends on. `deployment` is the one at the address, if any."""

    result: ProxyTarget | Exception
    users: tuple[int, ...]
    until: float
    deployment: str = ""


@dataclass(slots=True)
class VisitGate:
    """The checks of this process."""

    _kept: dict[VisitKey, CachedDecision] = field(default_factory=dict)
    _checks: SingleFlight[CachedDecision] = field(default_factory=SingleFlight)
    _hearing: asyncio.Task[None] | None = None
    _groups: set[str] = field(default_factory=set)
    _channel: str = ""
    _beginning: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def admit(self, key: VisitKey) -> ProxyTarget:
        """Return where a request goes. Raises VisitRequiredError, or Refusal with the reason why there is no way."""
        decision = await self._get_decision(key)
        if isinstance(decision.result, Exception):
            raise decision.result
        return decision.result

    async def is_same_deployment(self, name: str, other: str) -> bool:
        """Say whether two web addresses lead to the same deployment."""
        first, second = [
            (await self._get_decision(VisitKey(address_name, ""))).deployment
            for address_name in (name, other)
        ]
        return bool(first) and first == second

    async def _get_decision(self, key: VisitKey) -> CachedDecision:
        decision = self._kept.get(key)
        return (
            await self._refresh_decision(key)
            if decision is None or decision.until < time.monotonic()
            else decision
        )

    async def _refresh_decision(self, key: VisitKey) -> CachedDecision:
        """Check once for all requests that wait for the same result."""
        loop = asyncio.get_running_loop()
        decision = await self._checks.run(key, lambda: loop.run_in_executor(_threads, _decide_access, key))
        while len(self._kept) >= CACHED_MAX:
            del self._kept[next(iter(self._kept))]
        self._kept[key] = decision
        for user in decision.users:
            await self._subscribe(format_account_group(user))
        return decision

    def watch_visit(self, key: VisitKey) -> AbstractAsyncContextManager[None]:
        """Return the watch over a connection of a visit that has just been admitted."""
        decision = self._kept.get(key)
        return cancel_when_access_ends(partial(self._find_refusal, key), decision.users if decision else ())

    async def _find_refusal(self, key: VisitKey) -> Refusal | None:
        """Return why a visit has lost the login or the right. A service that ends closes its connections itself."""
        result = (await self._refresh_decision(key)).result
        if isinstance(result, VisitRequiredError):
            return Refusal("not_entered", "Your login, your token or the publication has ended.", status=401)
        return result if isinstance(result, Refusal) and result.status in (403, 404) else None

    async def _subscribe(self, group: str) -> None:
        """Hear of changes of an account."""
        if group in self._groups:
            return
        async with self._beginning:
            try:
                if not self._channel:
                    self._channel = await get_channel_layer().new_channel()
                    self._hearing = asyncio.create_task(self._invalidate_on_changes())
                await get_channel_layer().group_add(group, self._channel)
                self._groups.add(group)
            except Exception as error:  # noqa: BLE001 - whatever the broker's client raises; results expire anyway
                logger.warning("changes of accounts are noticed later: %s", error)

    async def _invalidate_on_changes(self) -> None:
        while True:
            try:
                event = await get_channel_layer().receive(self._channel)
            except Exception as error:  # noqa: BLE001 - whatever the broker's client raises
                logger.warning("changes of accounts are noticed later: %s", error)
                await asyncio.sleep(RETRY_S)
                continue
            for key, decision in list(self._kept.items()):
                if event["group"] in map(format_account_group, decision.users):
                    del self._kept[key]


def _decide_access(key: VisitKey) -> CachedDecision:
    people: list[Identity] = []
    allocation = None
    try:
        token = find_service_token(key.token, timezone.now()) if key.token else None
        if not key.name and token is None:
            raise VisitRequiredError
        address = query_web_addresses().filter(name=key.name or (token and token.address.name)).first()
        if address is None:
            raise Refusal("not_found", "There is no service of this name.", status=404)
        identity, visitor = address.owner, 0
        people += [identity, address.published_by or identity]
        allocation = find_address_allocation(address)
        # The next version has no allocation while it waits for its place.
        deployment_id = allocation.deployment_id if allocation else address.deployment_id
        if (
            token
            and token.address_id == address.pk
            and (not allocation or token.deployment_id == deployment_id)
        ):
            identity, visitor = token.identity, token.identity_id
            people.append(identity)
        elif not key.name:
            raise VisitRequiredError
        elif not allows_anonymous_visit(address, deployment_id, key.cookie, timezone.now()):
            visit = find_visit(key.name, key.cookie) if key.cookie else None
            if visit is None:
                raise VisitRequiredError
            identity, visitor = visit.identity, visit.identity_id
            people.append(identity)
            if not UserAccess(visit.identity, visit.user, session=visit.login).is_valid():
                raise VisitRequiredError
        if allocation is None:
            text = (
                f"There is no service {address.service} in a deployment {address.deployment_name} any more."
            )
            raise Refusal("not_found", text, status=404)
        ticket = PortTicket(identity.pk, allocation.pk, address.port, site=False)
        if refusal := find_port_refusal(identity, ticket):
            raise refusal
        result: ProxyTarget | Exception = ProxyTarget(
            allocation.deployment_id,
            resolve_service_name(allocation),
            address.port,
            public=resolve_address_access(address, deployment_id) == Access.EVERYBODY,
            owner=address.owner_id,
            visitor=visitor,
            visitor_name=identity.name if visitor else "a visitor",
            token_key=token.key if token and visitor else "",
            has_api_token=bool(key.bearer and find_api_token(key.bearer)),
        )
    except (VisitRequiredError, Refusal) as error:
        result = error
    finally:
        close_database_connection()
    return CachedDecision(
        result,
        tuple({person.user_id for person in people if person.user_id}),
        time.monotonic() + NUMBERS.visit_recheck_s,
        allocation.deployment_id if allocation else "",
    )


GATE = VisitGate()


def format_visit_cookie_name(secure: bool, kind: str = "visit") -> str:
    """Return the name of the cookie `visit`, `call` or `copy`. With `__Host-`, no other host can set it."""
    return f"__Host-dms_{kind}" if secure else f"dms_{kind}_{settings.DMS_PORT}"
