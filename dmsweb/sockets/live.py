"""The WebSocket that tells pages which groups changed."""

import asyncio
import logging
from contextlib import ExitStack
from typing import Any

from channels.db import database_sync_to_async
from channels.generic.websocket import AsyncJsonWebsocketConsumer

from capabilities.config.numbers import NUMBERS
from capabilities.limits.supplies import SharedSupply
from capabilities.models import Identity
from capabilities.people.services import list_team_ids
from capabilities.rules.refusal import Refusal
from capabilities.services import can_see_all_deployments
from deployments.arrays.selectors import arrays_visible_to
from deployments.costs.services.contracts import LIVE as COSTS
from deployments.remote.services.bids import RECEIVED_REQUESTS_GROUP
from deployments.selectors import visible_to
from dmsweb.sockets.access import AccessWatchMixin, authenticate_socket
from node.notices.selectors import format_notices_group
from node.selectors import nodes_visible_to

logger = logging.getLogger(__name__)
PAGES = SharedSupply("pages with live updates", "live_sockets_max", "too_many_pages", "close some of them")


def filter_allowed_groups(identity: Identity, groups: list[str]) -> list[str]:
    """Return those of `groups` whose object `identity` may see.

    The number of queries does not depend on the number of groups.
    """
    wanted: dict[str, set[str]] = {}
    for group in groups:
        kind, _, key = group.partition(".")
        wanted.setdefault(kind, set()).add(key)
    allowed = {f"identity.{identity.pk}", format_notices_group(identity.pk)}
    if not identity.is_guest_account:
        allowed.add(COSTS)
    if wanted.get("team"):
        allowed |= {f"team.{key}" for key in list_team_ids(identity)}
    deployments = wanted.get("deployment", set()) | wanted.get("stats", set())
    if deployments:
        keys = visible_to(identity).filter(pk__in=deployments).values_list("pk", flat=True)
        allowed |= {f"{kind}.{key}" for key in keys for kind in ("deployment", "stats")}
    if wanted.get("array"):
        arrays = arrays_visible_to(identity).filter(pk__in=wanted["array"])
        allowed |= {f"array.{key}" for key in arrays.values_list("pk", flat=True)}
    if wanted.get("node"):
        allowed |= {f"node.{key}" for key in nodes_visible_to(identity).values_list("pk", flat=True)}
    if can_see_all_deployments(identity):
        allowed |= {
            group for group in groups if group == RECEIVED_REQUESTS_GROUP or group.startswith("identity.")
        }
    return [group for group in groups if group in allowed]


class LiveConsumer(AccessWatchMixin, AsyncJsonWebsocketConsumer):  # type: ignore[misc]
    """The socket that reports changes.

    It takes {"subscribe": [groups]}, answers {"subscribed", "refused"}, and sends
    {"changed": [group]}.
    """

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Run the socket, and give its place back however it ends."""
        with ExitStack() as self.held:
            await super().__call__(scope, receive, send)

    async def connect(self) -> None:
        """Accept people who are logged in; refuse others before the handshake ends."""
        self.groups_held: set[str] = set()
        self.holding = asyncio.Lock()
        access = await database_sync_to_async(authenticate_socket)(self.scope)
        if access is None:
            await self.close()
            return
        try:
            self.held.enter_context(await PAGES.ahold_slot((access.identity.pk,)))
        except Refusal as refusal:
            logger.warning("%s: %s", access.identity, refusal.detail)
            await self.close()
            return
        self.access = access
        await self.accept()
        self.watch(access, self._recheck_access)

    async def receive_json(self, content: Any, **kwargs: Any) -> None:
        """Replace the subscriptions with those of the requested groups that the person may see."""
        requested = content.get("subscribe") if isinstance(content, dict) else None
        if not isinstance(requested, list) or len(requested) > NUMBERS.live_groups_max:
            await self.send_json(
                {"error": f'send {{"subscribe": [at most {NUMBERS.live_groups_max} groups]}}'}
            )
            return
        groups = list(dict.fromkeys(str(group)[:99] for group in requested))
        async with self.holding:
            allowed = await self._set_subscriptions(groups)
        await self.send_json(
            {"subscribed": allowed, "refused": [g for g in groups if g not in self.groups_held]}
        )

    async def _set_subscriptions(self, groups: list[str]) -> list[str]:
        """Join those of the groups that the person may see, and leave all others."""
        allowed: list[str] = await database_sync_to_async(filter_allowed_groups)(self.access.identity, groups)
        for group in self.groups_held - set(allowed):
            await self.channel_layer.group_discard(group, self.channel_name)
        for group in set(allowed) - self.groups_held:
            await self.channel_layer.group_add(group, self.channel_name)
        self.groups_held = set(allowed)
        return allowed

    async def _recheck_access(self) -> Refusal | None:
        """Check the login, and leave the groups that the person may no longer see."""
        refusal: Refusal | None = await database_sync_to_async(self.access.find_refusal)()
        if refusal is None:
            async with self.holding:
                await self._set_subscriptions(sorted(self.groups_held))
        return refusal

    async def live_changed(self, event: dict[str, Any]) -> None:
        """Report the change of a group."""
        if event["group"] in self.groups_held:
            await self.send_json({"changed": [event["group"]]})

    async def disconnect(self, code: int) -> None:
        """Leave all groups."""
        self.unwatch()
        for group in self.groups_held:
            await self.channel_layer.group_discard(group, self.channel_name)
