"""The ASGI application: services on their own hosts, the site's pages and REST, and WebSockets of its own pages."""

from __future__ import annotations

import os

from django.core.asgi import get_asgi_application
from django.db import connection

from dmsweb.launch.assets import assets_try

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
# WhiteNoise lists the static files once, when the middleware is loaded.
assets_try()
# This loads the apps, which the imports below need.
django_application = get_asgi_application()

from channels.auth import AuthMiddlewareStack  # noqa: E402
from channels.routing import ProtocolTypeRouter, URLRouter  # noqa: E402

from capabilities.config.numbers import NUMBERS  # noqa: E402
from deployments.operations.hook.calls import is_hook_secret  # noqa: E402
from dmsweb.accounts.password import middleware  # noqa: E402
from dmsweb.accounts.password.gate import PasswordGate  # noqa: E402
from dmsweb.api.bandwidth import Widths  # noqa: E402
from dmsweb.api.limits import BodyLength, BodyLimit, Scope  # noqa: E402
from dmsweb.api.request_head import RequestHead  # noqa: E402
from dmsweb.api.streams import Streams  # noqa: E402
from dmsweb.api.uploads import Uploads  # noqa: E402
from dmsweb.origins import OwnPages  # noqa: E402
from dmsweb.proxy.front import Services  # noqa: E402
from dmsweb.request_threads import KeptThreads, Turns, in_request_thread  # noqa: E402
from dmsweb.setup.web import WebProcess  # noqa: E402
from dmsweb.site.front import StoredAddress  # noqa: E402
from dmsweb.sockets.tunnels import serving_tunnels  # noqa: E402
from dmsweb.sockets.urls import websocket_urlpatterns  # noqa: E402
from dmsweb.warm import warm  # noqa: E402


async def hook_limit(scope: Scope) -> int:
    """Return the size of the largest body for a hook if the path has a hook's secret, and otherwise 0."""
    secret = scope["path"].removeprefix("/hooks/")
    known = secret != scope["path"] and await in_request_thread(is_hook_secret, secret)
    return NUMBERS.hook_request_max_bytes if known else 0


threads = KeptThreads(Streams(django_application))
http = BodyLength(Turns(threads) if connection.vendor == "postgresql" else threads)
site = ProtocolTypeRouter(
    {
        "http": Uploads(
            BodyLimit(
                Widths(PasswordGate(http, checks=middleware.checks, answer=middleware.answer)),
                larger=hook_limit,
            )
        ),
        "websocket": OwnPages(AuthMiddlewareStack(URLRouter(websocket_urlpatterns))),
    }
)
application = WebProcess(RequestHead(StoredAddress(Services(site))), beside=serving_tunnels)
warm()
