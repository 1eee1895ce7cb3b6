"""The caller of a web request: their identity and address, and whether they use the command line or REST."""

from typing import Any

from capabilities.models import Identity
from capabilities.services import apply_api_scope, enable_rights_cache, ensure_user_identity
from capabilities.token.rules.api_scope import ApiTokenScope

# The session of a computer's login has the key of that computer's API token. The login and the credentials that it
# creates are revoked with the token.
LOGIN_MADE_WITH = "dms_made_with"


def get_caller_identity(request: Any) -> Identity:
    """Return the identity of the request's user, limited by the scope of an API token. Read once per request."""
    identity: Identity | None = getattr(request, "dms_identity", None)
    if identity is None:
        identity = request.dms_identity = enable_rights_cache(ensure_user_identity(request.user))
        apply_api_scope(identity, _find_api_scope(request))
    return identity


def _find_api_scope(request: Any) -> ApiTokenScope | None:
    scope: ApiTokenScope | None = getattr(getattr(request, "auth", None), "scope", None)
    if scope is None and (key := getattr(request, "session", {}).get(LOGIN_MADE_WITH)):
        return ApiTokenScope(key=key, is_login=True)
    return scope


def get_caller_address(request: Any) -> str:
    """Return the caller's IP address for the audit log."""
    return str(request.META.get("REMOTE_ADDR", ""))


def detect_request_source(request: Any) -> str:
    """Return the source for the audit log: `cli` if the client names itself as the command line, else `rest`."""
    return "cli" if request.META.get("HTTP_USER_AGENT", "").startswith("dms-cli") else "rest"
