"""Checks of a request's head that the HTTP parser h11 leaves to the application (RFC 9112)."""

import re
from urllib.parse import unquote

from capabilities.rules.refusal import Refusal
from dmsweb.api.limits import Application, Receive, Scope, Send, send_asgi_refusal

ORIGIN = re.compile(rb"https?://[^/]*", re.IGNORECASE)


class RequestHead:
    """ASGI middleware that passes on only requests with a path and with one way to find the end of the body."""

    def __init__(self, application: Application) -> None:
        self._application = application

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Refuse the request, or pass it on with its path."""
        if scope["type"] == "http":
            if origin := ORIGIN.match(scope["raw_path"]):  # a server must accept a whole URL as the target
                path = scope["raw_path"][origin.end() :] or b"/"
                scope = {**scope, "raw_path": path, "path": unquote(path.decode("ascii"))}
            if refusal := _find_refusal(scope):
                await send_asgi_refusal(send, refusal)
                return
        await self._application(scope, receive, send)


def _find_refusal(scope: Scope) -> Refusal | None:
    # A service behind the site could believe the other length, and read the rest as a further request.
    if {b"content-length", b"transfer-encoding"} <= {name for name, _ in scope["headers"]}:
        detail = "the request has both Content-Length and Transfer-Encoding"
        return Refusal("invalid_request", detail, hint="send only one of them")
    if scope["method"] == "CONNECT":
        return Refusal("invalid_request", "this site opens no tunnels", hint="do not use it as a proxy")
    if not scope["path"].startswith("/") and (scope["method"], scope["path"]) != ("OPTIONS", "*"):
        return Refusal("invalid_request", "the target of the request is no path", hint="begin it with /")
    return None
