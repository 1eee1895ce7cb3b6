"""The ASGI application: services on their own hosts, the site's pages and REST, and WebSockets of its own pages."""

import os
from functools import partial

from django.core.asgi import get_asgi_application

from dmsweb.launch.assets import try_update_static_assets

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
# WhiteNoise lists the static files once, when the middleware is loaded.
try_update_static_assets()
# This loads the apps, which the imports below need.
django_application = get_asgi_application()

from channels.auth import AuthMiddlewareStack  # noqa: E402
from channels.routing import ProtocolTypeRouter, URLRouter  # noqa: E402

from capabilities.config.numbers import NUMBERS  # noqa: E402
from deployments.hooks.services import is_hook_secret  # noqa: E402
from dmsweb.accounts.computer.gate import ComputerGate  # noqa: E402
from dmsweb.accounts.password import middleware  # noqa: E402
from dmsweb.accounts.password.gate import PasswordGate  # noqa: E402
from dmsweb.addresses.middleware import ServiceProxyMiddleware  # noqa: E402
from dmsweb.api.actor import BandwidthProbeMiddleware  # noqa: E402
from dmsweb.api.limits import (  # noqa: E402
    BodyLength,
    BodyLimit,
    RequestHead,  # noqa: E402
    Scope,
)
from dmsweb.api.streams import StreamDisconnectMiddleware  # noqa: E402
from dmsweb.api.uploads import UploadMiddleware  # noqa: E402
from dmsweb.login_binding import LoginBindingMiddleware  # noqa: E402
from dmsweb.origins import SameOriginMiddleware  # noqa: E402
from dmsweb.request_threads import ThreadReuseMiddleware, limit_database_requests, run_in_request_thread  # noqa: E402
from dmsweb.setup.web import WebProcess  # noqa: E402
from dmsweb.site.middleware import StoredAddressMiddleware  # noqa: E402
from dmsweb.sockets.tunnels import EndpointRouter, serve_tunnels  # noqa: E402
from dmsweb.sockets.urls import computer_urlpatterns, websocket_urlpatterns  # noqa: E402
from dmsweb.warm import warm_up_process  # noqa: E402


async def get_hook_body_limit(scope: Scope) -> int:
    """Return the size of the largest body for a hook if the path has a hook's secret, and otherwise 0."""
    secret = scope["path"].removeprefix("/hooks/")
    is_hook = secret != scope["path"] and await run_in_request_thread(is_hook_secret, secret)
    return NUMBERS.hook_request_max_bytes if is_hook else 0


threads = ThreadReuseMiddleware(StreamDisconnectMiddleware(django_application))
http = BodyLength(limit_database_requests(threads))
views = PasswordGate(http, checks=middleware.is_password_path, answer=middleware.render_busy_response)
site = ProtocolTypeRouter(
    {
        "http": UploadMiddleware(BodyLimit(BandwidthProbeMiddleware(views), larger=get_hook_body_limit)),
        "websocket": SameOriginMiddleware(AuthMiddlewareStack(URLRouter(websocket_urlpatterns))),
    }
)
# A computer that comes through the endpoint gets neither the services' hosts nor the routes between sites.
site_for_computers = ProtocolTypeRouter(
    {
        "http": UploadMiddleware(BodyLimit(views)),
        "websocket": SameOriginMiddleware(AuthMiddlewareStack(URLRouter(computer_urlpatterns))),
    }
)
endpoint_router = EndpointRouter(RequestHead(ComputerGate(site_for_computers)))
application = WebProcess(
    RequestHead(StoredAddressMiddleware(ServiceProxyMiddleware(LoginBindingMiddleware(site)))),
    beside=partial(serve_tunnels, endpoint_router),
)
warm_up_process()
