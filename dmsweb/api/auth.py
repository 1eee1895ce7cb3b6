"""Authentication of the REST API by bearer token. Django handles sessions, with their CSRF check."""

from typing import Any

from drf_spectacular.extensions import OpenApiAuthenticationExtension
from knox.auth import TokenAuthentication
from rest_framework.exceptions import AuthenticationFailed

from capabilities.rules.refusal import Refusal
from dmsweb.accounts.computer.registrations import is_computer_token, record_computer_seen
from dmsweb.accounts.token.services import authenticate_api_token


class TokenRefusedError(AuthenticationFailed):
    """An API token was not accepted; `refusal` has the reason."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal.detail)
        self.refusal = refusal


class BearerToken(TokenAuthentication):  # type: ignore[misc]
    """Authentication with `Authorization: Bearer <token>`, checked against the stored hash."""

    def authenticate_credentials(self, token: bytes) -> tuple[Any, Any]:
        """Return the user and the row of the token; raise TokenRefusedError with the reason if it is not valid."""
        if not token.isascii() or b"\x00" in token:
            raise TokenRefusedError(
                Refusal(
                    "not_authenticated",
                    "this API token is not known here",
                    status=401,
                    hint="send the token as the site printed it: letters and digits",
                )
            )
        try:
            row = authenticate_api_token(token.decode())
        except Refusal as refusal:
            raise TokenRefusedError(refusal) from None
        if is_computer_token(row):
            record_computer_seen(row.token_key)
        return row.user, row


class BearerTokenScheme(OpenApiAuthenticationExtension):  # type: ignore[no-untyped-call]
    """The description of `BearerToken` in the OpenAPI document."""

    target_class = "dmsweb.api.auth.BearerToken"
    name = "bearerToken"

    def get_security_definition(self, auto_schema: Any) -> dict[str, str]:
        return {"type": "http", "scheme": "bearer"}
