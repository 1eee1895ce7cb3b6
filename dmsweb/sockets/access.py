"""The login, API token or other site to which a long connection belongs."""

from collections.abc import Mapping
from dataclasses import dataclass
from importlib import import_module
from typing import Any

from django.conf import settings
from django.contrib.auth import HASH_SESSION_KEY
from django.db.models import Q
from django.utils import timezone
from django.utils.crypto import constant_time_compare
from rest_framework.exceptions import AuthenticationFailed

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import apply_api_scope, ensure_user_identity
from dmsweb.accounts.models import ApiToken, User
from dmsweb.api.auth import BearerToken
from node.peers.exclusions import describe_block

SCHEME = b"bearer "
TICKET_SCHEME = b"ticket "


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
