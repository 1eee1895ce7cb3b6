"""Admits the requests of a computer at the iroh endpoint. Through a computer's key, only its own account exists.

This module keeps out the API tokens of other accounts. A login's cookie is encrypted for the computer's key, so no
other login works either. `middleware.py` keeps out the views that need neither of the two.
"""

import re
from typing import Final

from django.db import close_old_connections
from django.utils import timezone

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.accounts.computer.middleware import TOKEN_KEY
from dmsweb.accounts.computer.registrations import SEEN_PRECISION, record_computer_seen
from dmsweb.accounts.token.services import find_api_token
from dmsweb.addresses.rules.headers import FORWARDED, Headers
from dmsweb.api.limits import Application, Receive, Scope, Send, send_asgi_refusal
from dmsweb.api.problems import convert_to_refusal
from dmsweb.login_binding import LoginBindingMiddleware
from dmsweb.request_threads import run_in_request_thread
from node.guests.rules import TUNNEL_HOST
from node.models import Computer

BEARER: Final = re.compile(rb"Bearer +([0-9a-f]+)", re.IGNORECASE)


class ComputerGate:
    """ASGI middleware for requests whose client is the sender name of a computer's key."""

    def __init__(self, application: Application) -> None:
        self._application = LoginBindingMiddleware(application)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Refuse the request, or pass it on as one over plain HTTP and without a proxy."""
        try:
            computer = await run_in_request_thread(_admit_computer, scope["client"][0], scope["headers"])
        except Exception as error:  # noqa: BLE001 - as in a REST view, every error becomes a problem document
            refusal = convert_to_refusal(error)
            if scope["type"] == "http":
                await send_asgi_refusal(send, refusal)
            else:
                await send({"type": "websocket.close"})
            return
        headers = [
            (name, value) for name, value in scope["headers"] if name.replace(b"_", b"-") not in FORWARDED
        ]
        admitted = {**scope, "headers": headers, TOKEN_KEY: computer.token_key}
        await self._application(admitted, receive, send)


def build_unknown_computer_refusal() -> Refusal:
    """Return the refusal for a computer that was revoked, or has never joined."""
    return Refusal(
        "unknown_computer",
        "the site does not know this computer: it was revoked, or its account is disabled",
        status=403,
        hint=f"ask for a new link, and run `{DMS} machines join LINK`",
    )


def _admit_computer(sender: str, headers: Headers) -> Computer:
    close_old_connections()
    # The endpoint learns of a revocation a moment later than the database.
    registered = Computer.objects.filter(identity__user__is_active=True).select_related("identity")
    computer = registered.filter(endpoint_key__startswith=sender.partition(":")[2]).first()
    if computer is None:
        raise build_unknown_computer_refusal()
    if [value for name, value in headers if name == b"host"] != [TUNNEL_HOST.encode()]:
        raise Refusal("invalid_request", f"this connection serves only the host {TUNNEL_HOST}", status=421)
    for name, value in headers:
        if name == b"authorization":
            _require_token_of_account(computer, value)
    if computer.last_seen_at is None or computer.last_seen_at <= timezone.now() - SEEN_PRECISION:
        record_computer_seen(computer.token_key)
    return computer


def _require_token_of_account(computer: Computer, authorization: bytes) -> None:
    bearer = BEARER.fullmatch(authorization)
    token = find_api_token(bearer[1].decode()) if bearer else None
    if token is None or token.user_id != computer.identity.user_id:
        raise Refusal(
            "not_authenticated",
            f"this computer's connection accepts only the API tokens of {computer.identity}",
            status=401,
            hint="omit --token and DMS_TOKEN to use the computer's own",
        )
