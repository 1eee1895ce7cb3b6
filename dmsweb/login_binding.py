"""Encrypts the session cookie, so that a session's key alone, as the database has it, logs nobody in.

Where the site has neither TLS nor a host name of its own, this also ties the login to the browser's computer.
At `http://192.168.1.5:8765`, a browser sends the site's cookies to that machine's public ports, too, and no attribute
of a cookie prevents it. So the cookie holds the session's key encrypted for the client's address, and opens nothing for
a workload or its owner.
"""

from base64 import urlsafe_b64encode
from collections.abc import MutableMapping
from contextlib import suppress
from typing import Any

from cryptography.fernet import Fernet, InvalidToken
from django.conf import settings
from django.utils.crypto import salted_hmac

from capabilities.rules.hosts import is_loopback_host
from dmsweb.addresses.rules.headers import Headers, parse_request_cookies
from dmsweb.api.limits import Application, Receive, Scope, Send


class LoginBindingMiddleware:
    """ASGI middleware that encrypts and decrypts the session cookie."""

    def __init__(self, application: Application) -> None:
        self._application = application

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        address = client[0] if (client := scope.get("client")) else ""
        is_unbound = scope.get("scheme") in ("https", "wss") or is_loopback_host(address)
        cipher = create_cookie_cipher("" if is_unbound else address)

        async def send_encrypted(message: MutableMapping[str, Any]) -> None:
            if "headers" in message:
                message["headers"] = [
                    (name, _encrypt_session(cipher, value) if name.lower() == b"set-cookie" else value)
                    for name, value in message["headers"]
                ]
            await send(message)

        headers = _decrypt_session(cipher, scope.get("headers", []))
        await self._application({**scope, "headers": headers}, receive, send_encrypted)


def create_cookie_cipher(address: str = "") -> Fernet:
    """Return the cipher for the cookies that are tied to this client address, or to none."""
    return Fernet(urlsafe_b64encode(salted_hmac(__name__, address, algorithm="sha256").digest()))


def _encrypt_session(cipher: Fernet, set_cookie: bytes) -> bytes:
    cookie, separator, attributes = set_cookie.partition(b";")
    name, _, key = cookie.partition(b"=")
    if name != settings.SESSION_COOKIE_NAME.encode():
        return set_cookie
    return name + b"=" + cipher.encrypt(key) + separator + attributes


def _decrypt_session(cipher: Fernet, headers: Headers) -> Headers:
    """Return the headers with the session's key. A cookie that was not made for this client is dropped."""
    own = settings.SESSION_COOKIE_NAME.encode()
    cookies = []
    for name, cookie in parse_request_cookies(headers):
        if name != own:
            cookies.append(cookie)
            continue
        with suppress(InvalidToken):
            cookies.append(own + b"=" + cipher.decrypt(cookie.partition(b"=")[2]))
    others = [header for header in headers if header[0] != b"cookie"]
    return [*others, (b"cookie", b"; ".join(cookies))] if cookies else others
