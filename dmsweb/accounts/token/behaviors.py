"""Behaviors for API tokens. People manage their own, and roots of the node those of any account."""

from pydantic import Field

from capabilities.rules.refusal import Refusal
from dmsweb.accounts import services
from dmsweb.accounts.models import ApiToken, User
from dmsweb.accounts.token import services as tokens
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message


class TokenNewRequest(Message):
    """The limits of a new token."""

    name: str = Field("", alias="Name", description="A name that tells the purpose of the token.")
    capabilities: list[str] = Field(
        default_factory=list,
        alias="Capabilities",
        description="Paths that the token allows. Empty: everything that its owner may do.",
    )
    days: float | None = Field(None, alias="Days", gt=0, description="Lifetime in days.")
    deployment: str = Field(
        "", alias="Deployment", description="Id or name of the only deployment that the token allows."
    )
    user: str = Field("", alias="User", description="Name of the account. Empty: the caller's own.")


class TokenEntry(Message):
    """An API token without its text."""

    key: str = Field(alias="Key", description="The first characters of the text, which identify the token.")
    name: str = Field("", alias="Name")
    capabilities: list[str] = Field(default_factory=list, alias="Capabilities")
    deployment: str = Field("", alias="Deployment")
    created_at: str = Field(alias="CreatedAt")
    expires_at: str | None = Field(None, alias="ExpiresAt")


class TokenNewResponse(TokenEntry):
    """The token with its text, which only this response shows."""

    token: str = Field(alias="Token")


class TokenListResponse(Message):
    """The caller's valid tokens."""

    tokens: list[TokenEntry] = Field(alias="Tokens")


class TokenRevokeRequest(Message):
    """The key and the owner of a token."""

    key: str = Field(alias="Key", max_length=64)
    user: str = Field("", alias="User", description="Name of the account. Empty: the caller's own.")


class TokenRevokeResponse(Message):
    """The credentials that have ended together with a token."""

    also_revoked: list[str] = Field(
        alias="AlsoRevoked",
        description="The credentials that were created with it, or with one of its tokens.",
    )


def _serialize_token(row: ApiToken) -> dict[str, object]:
    return {
        "Key": row.token_key,
        "Name": row.name,
        "Capabilities": row.capabilities,
        "Deployment": row.deployment,
        "CreatedAt": row.created.isoformat(),
        "ExpiresAt": row.expiry.isoformat() if row.expiry else None,
    }


def _resolve_token_owner(call: Call, name: str) -> User:
    caller = call.invoker.user
    if not name or (caller is not None and name == caller.get_username()):
        if caller is None:
            raise Refusal(
                "no_account",
                f"{call.invoker} has no account here, and therefore no tokens",
                status=409,
                hint="name an account in User",
            )
        return User.objects.get(pk=caller.pk)
    if not call.is_root:
        raise Refusal(
            "not_authorized",
            f"only {name[:80]} and administrators can manage the tokens of {name[:80]}",
            status=403,
            hint="leave User out to manage your own tokens",
        )
    return services.get_user_by_name(name, with_guests=True)


@behavior(
    "/dms/token/new",
    request=TokenNewRequest,
    response=TokenNewResponse,
    changes=True,
    audit="create the API token {Name}[ for {User:person}]",
)
def token_new(call: Call, request: TokenNewRequest) -> TokenNewResponse:
    """Create an API token. It can be limited to some capabilities, a lifetime and one deployment."""
    owner = _resolve_token_owner(call, request.user)
    text = tokens.create_api_token(
        owner,
        request.name or "token",
        capabilities=request.capabilities,
        days=request.days,
        deployment=request.deployment,
        by=call.invoker,
    )
    return TokenNewResponse.model_validate(
        _serialize_token(tokens.authenticate_api_token(text)) | {"Token": text}
    )


@behavior("/dms/token/list", request=Empty, response=TokenListResponse)
def token_list(call: Call, request: Empty) -> TokenListResponse:
    """List the caller's valid API tokens."""
    rows = tokens.list_valid_api_tokens(_resolve_token_owner(call, ""))
    return TokenListResponse(tokens=[TokenEntry.model_validate(_serialize_token(row)) for row in rows])


@behavior(
    "/dms/token/revoke",
    request=TokenRevokeRequest,
    response=TokenRevokeResponse,
    changes=True,
    audit="revoke an API token[ of {User:person}]",
)
def token_revoke(call: Call, request: TokenRevokeRequest) -> TokenRevokeResponse:
    """Revoke an API token at once. Open sockets and terminals that use it close.

    The tokens, hooks, links, open invitations and delegations that were created with it end, too.
    """
    ended = tokens.revoke_api_token(_resolve_token_owner(call, request.user), request.key)
    return TokenRevokeResponse(also_revoked=ended)
