"""Lets a web process answer at the address that the site has stored.

`DMS_PUBLIC_URL` decides hosts and cookies for the whole process at its start. A stored address changes while the
process runs, and may be wrong. So it only adds a way in, and affects only the requests that take this way.
"""

import os
from collections.abc import MutableMapping
from typing import Any, cast

from django.conf import settings
from uvicorn.middleware.proxy_headers import ProxyHeadersMiddleware

from capabilities.rules.hosts import is_loopback_host
from dmsweb.addresses.domains import PUBLIC_NAMES
from dmsweb.addresses.rules.hosts import split_host_header
from dmsweb.api.limits import Application, Receive, Scope, Send

HOST_ONLY = b"__Host-"


class StoredAddressMiddleware:
    """ASGI middleware that allows the stored hosts, and believes the proxy of a stored address with https."""

    def __init__(self, application: Application) -> None:
        self._application = application
        self._added: list[str] = []
        trusted = os.environ.get("DMS_TRUSTED_PROXIES", "127.0.0.1,::1")
        self._proxied = cast(
            "Application", ProxyHeadersMiddleware(cast("Any", self._serve_with_secure_cookies), trusted)
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request on. One for a host that the environment allows never waits for the database."""
        headers = dict(scope.get("headers", ()))
        host = split_host_header(headers.get(b"host", b"").decode("latin-1"))[0]
        is_configured = is_loopback_host(host.strip("[]")) or (
            host in settings.ALLOWED_HOSTS and host not in self._added
        )
        proxied = b"x-forwarded-proto" in headers and not settings.DMS_PUBLIC_URL
        if host and (proxied or not is_configured):
            names = await PUBLIC_NAMES.get_fresh()
            self._allow(names.hosts)
            if proxied and any(address.startswith("https://") for address in names.addresses):
                await self._proxied(scope, receive, send)
                return
        await self._application(scope, receive, send)

    def _allow(self, hosts: list[str]) -> None:
        """Django has no other place for allowed hosts than its settings, and each request reads them anew."""
        configured = [host for host in settings.ALLOWED_HOSTS if host not in self._added]
        added = [host for host in hosts if host not in configured]
        if added != self._added:
            settings.ALLOWED_HOSTS, self._added = [*configured, *added], added

    async def _serve_with_secure_cookies(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Give the site's cookies the protection of `DMS_PUBLIC_URL`: only over TLS, and only from this very host."""
        if scope["scheme"] not in ("https", "wss") or settings.SESSION_COOKIE_SECURE:
            await self._application(scope, receive, send)
            return
        own = tuple(f"{name}=".encode() for name in (settings.SESSION_COOKIE_NAME, settings.CSRF_COOKIE_NAME))

        async def send_prefixed(message: MutableMapping[str, Any]) -> None:
            if "headers" in message:
                message["headers"] = [
                    (key, HOST_ONLY + value + b"; Secure")
                    if key.lower() == b"set-cookie" and value.startswith(own)
                    else (key, value)
                    for key, value in message["headers"]
                ]
            await send(message)

        headers = [
            (key, _strip_cookie_prefix(value, own) if key == b"cookie" else value)
            for key, value in scope["headers"]
        ]
        await self._application({**scope, "headers": headers}, receive, send_prefixed)


def _strip_cookie_prefix(header: bytes, own: tuple[bytes, ...]) -> bytes:
    """Return the cookies under Django's names. A cookie that has such a name already may come from a service."""
    # Django strips more kinds of blanks from a name than `bytes.strip` does.
    cookies = [cookie.strip() for cookie in header.split(b";")]
    names = {name.decode().removesuffix("=") for name in own}
    cookies = [
        cookie for cookie in cookies if cookie.decode("latin-1").partition("=")[0].strip() not in names
    ]
    return b"; ".join(
        bare if (bare := cookie.removeprefix(HOST_ONLY)).startswith(own) else cookie for cookie in cookies
    )
