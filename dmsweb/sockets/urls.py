"""WebSocket routes."""

from typing import Any

from channels.generic.websocket import AsyncWebsocketConsumer
from django.urls import path, re_path

from dmsweb.sockets.download import SiteDownloadConsumer
from dmsweb.sockets.live import LiveConsumer
from dmsweb.sockets.logs import LogConsumer
from dmsweb.sockets.port import PortConsumer, SitePortConsumer
from dmsweb.sockets.terminal import SiteTerminalConsumer, TerminalConsumer


class NotFoundConsumer(AsyncWebsocketConsumer):  # type: ignore[misc]
    """Refuses the handshake on all other addresses."""

    async def connect(self) -> None:
        await self.close()


_not_found = re_path(r"", NotFoundConsumer.as_asgi())
_of_people = [
    path("ws/live/", LiveConsumer.as_asgi()),
    path("ws/logs/<path:allocation>/", LogConsumer.as_asgi()),
    path("ws/exec/<str:ticket>/", TerminalConsumer.as_asgi()),
    path("ws/port/<str:ticket>/", PortConsumer.as_asgi()),
]
# Other sites open these, over HTTPS or through a tunnel.
peer_site_urlpatterns: list[Any] = [
    path("ws/site/exec/<str:ticket>/", SiteTerminalConsumer.as_asgi()),
    path("ws/site/port/", SitePortConsumer.as_asgi()),
    path("ws/site/download/", SiteDownloadConsumer.as_asgi()),
    _not_found,
]
computer_urlpatterns: list[Any] = [*_of_people, _not_found]
websocket_urlpatterns: list[Any] = [*_of_people, *peer_site_urlpatterns]
