"""The login, API token or site behind a long connection, whose right is checked for as long as it is open.

A check runs when one of the accounts on which the right rests has changed. It also runs at intervals, for what nobody
announces: an expiry, a revoked grant, a lost message.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from importlib import import_module
from typing import Any

from channels.db import database_sync_to_async
from channels.layers import get_channel_layer
from django.conf import settings
from django.contrib.auth import HASH_SESSION_KEY
from django.db import DatabaseError
from django.db.models import Q
from django.utils import timezone
from django.utils.crypto import constant_time_compare
from rest_framework.exceptions import AuthenticationFailed

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import apply_api_scope, ensure_user_identity
from deployments.sharing.checks import AccessCheck
from dmsweb.accounts.models import ApiToken, User
from dmsweb.api.auth import BearerToken
from node.pages.live import format_account_group
from node.peers.exclusions import describe_block

SCHEME = b"bearer "
TICKET_SCHEME = b"ticket "

logger = logging.getLogger(__name__)
ACCESS_ENDED = 4401
# Most connections end sooner, and then cost neither a check nor a subscription.
SHORT_S = 0.25
AccessRecheck = Callable[[], Awaitable[Refusal | None]]


@dataclass(frozen=True, slots=True)
class UserAccess:
    """The identity that opened a connection, and its login or API token."""

    identity: Identity
    user: int
    token: str = ""
    session: str = ""

    def find_refusal(self) -> Refusal | None:
        """Return the refusal for an access that has ended."""
        if self.is_valid():
            return None
        return Refusal("logged_out", "you have been logged out, or your token has ended", status=401)

    def is_valid(self) -> bool:
        """Say whether the access is still valid: an active account, and a login or token that has not ended."""
        user = User.objects.filter(pk=self.user, is_active=True).first()
        if user is None:
            return False
        if self.token:
            # A token without an expiry never ends, such as that of the local command line.
            lasting = Q(expiry=None) | Q(expiry__gt=timezone.now())
            return bool(ApiToken.objects.filter(lasting, pk=self.token, revoked_at=None).exists())
        store = import_module(settings.SESSION_ENGINE).SessionStore(self.session)
        # The hash includes the password, so a changed password ends every login.
        session_hash = str(store.get(HASH_SESSION_KEY, ""))
        return bool(constant_time_compare(session_hash, user.get_session_auth_hash()))


@dataclass(frozen=True, slots=True)
class PeerSiteAccess:
    """Another site, which got a ticket in answer to its signed message."""

    identity: Identity
    user: int = 0

    def find_refusal(self) -> Refusal | None:
        """Return the refusal for a site that is blocked. A site has no login."""
        reason = describe_block(self.identity.did)
        return Refusal("peer_blocked", reason, status=403) if reason else None


def get_request_access(request: Any) -> UserAccess:
    """Return the access of the caller of an HTTP request, who must be logged in."""
    identity = ensure_user_identity(request.user)
    if isinstance(token := getattr(request, "auth", None), ApiToken):
        return UserAccess(apply_api_scope(identity, token.scope), request.user.pk, token=token.pk)
    return UserAccess(identity, request.user.pk, session=request.session.session_key)


def authenticate_socket(scope: Mapping[str, Any]) -> UserAccess | None:
    """Return the access of the client that opened the WebSocket, or None if it has neither login nor token."""
    for name, value in scope["headers"]:
        if name == b"authorization":
            return _authenticate_token(value)
    user, session = scope.get("user"), scope.get("session")
    if user is None or not user.is_authenticated or session is None or not session.session_key:
        return None
    return UserAccess(ensure_user_identity(user), user.pk, session=session.session_key)


def read_ticket_header(scope: Mapping[str, Any]) -> str:
    """Return the ticket that another site has sent as a header. Raise Refusal if there is none."""
    authorization: bytes = dict(scope["headers"]).get(b"authorization", b"")
    if authorization[: len(TICKET_SCHEME)].lower() != TICKET_SCHEME:
        raise Refusal("ticket_spent", "there is no ticket", status=403)
    return authorization[len(TICKET_SCHEME) :].decode("latin-1").strip()


def _authenticate_token(header: bytes) -> UserAccess | None:
    if header[: len(SCHEME)].lower() != SCHEME:
        return None
    try:
        user, row = BearerToken().authenticate_credentials(header[len(SCHEME) :].strip())
    except AuthenticationFailed:
        return None
    return UserAccess(apply_api_scope(ensure_user_identity(user), row.scope), user.pk, token=row.pk)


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
