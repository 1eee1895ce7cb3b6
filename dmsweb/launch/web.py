"""The web process: uvicorn on the listening socket that the supervisor holds (DMS_LISTEN_FD)."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import resource
import socket
from contextlib import suppress
from pathlib import Path
from types import FrameType

import uvicorn

from capabilities.rules.numbers import NUMBERS
from dmsweb.env import tls_self
from dmsweb.home import Home

GRACE_S = 3
TICK_S = 1.0
FILES = 65_536
# Uvicorn logs these messages as faults, though they are none here.
HARMLESS = (
    # A server may ignore the offer, and some clients make it with every request.
    "Unsupported upgrade request.",
    # ASGI has no other way to break a response off, as the site does when a right ends or a service fails.
    "ASGI callable returned without completing response.",
)


class Server(uvicorn.Server):
    """Wakes once a second for its own work, and at once for a signal. Uvicorn's loop wakes ten times as often."""

    _loop: asyncio.AbstractEventLoop | None = None

    async def main_loop(self) -> None:
        """Run until a signal asks to stop."""
        self._loop, self._signalled = asyncio.get_running_loop(), asyncio.Event()
        # The first tick of uvicorn's ten a second does all the work.
        while not await self.on_tick(0):
            with suppress(TimeoutError):
                await asyncio.wait_for(self._signalled.wait(), TICK_S)

    def handle_exit(self, sig: int, frame: FrameType | None) -> None:
        """Note a signal, and wake the loop."""
        super().handle_exit(sig, frame)
        if self._loop is not None:  # else the server is still starting, and looks for itself
            self._loop.call_soon_threadsafe(self._signalled.set)


def allow_files() -> None:
    """Raise the limit of open files. With the usual 1,024, one person's part of the connections would take them all."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = FILES if hard == resource.RLIM_INFINITY else min(FILES, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def main() -> None:
    """Serve until a signal stops the process. Open requests then get GRACE_S seconds, and WebSockets close."""
    allow_files()
    public = bool(os.environ.get("DMS_PUBLIC_URL"))
    config = uvicorn.Config(
        "dmsweb.asgi:application",
        lifespan="off",
        # With httptools, uvicorn drops the body of a request that offers an upgrade, as Java's client does for HTTP/2.
        http="h11",
        h11_max_incomplete_event_size=NUMBERS.request_head_max_bytes,
        access_log=bool(os.environ.get("DMS_ACCESS_LOG")),
        # Django's settings configure logging; uvicorn's own configuration has another format.
        log_config=None,
        log_level=os.environ.get("DMS_LOG_LEVEL", "info").lower(),
        server_header=False,
        # Only proxies that the operator names (by default those on this machine) may state the visitor's address.
        proxy_headers=public,
        forwarded_allow_ips=os.environ.get("DMS_TRUSTED_PROXIES", "127.0.0.1,::1") if public else None,
        # This is longer than other sites keep an idle connection, so that the client closes it and not the server.
        timeout_keep_alive=int(NUMBERS.peer_connection_kept_s * 2),
        timeout_graceful_shutdown=GRACE_S,
    )
    logging.getLogger("uvicorn.error").addFilter(lambda record: record.msg not in HARMLESS)
    if tls_self():
        home = Home.from_environment()
        config.ssl_keyfile = home.path("tls", "key.pem")
        config.ssl_certfile = home.path("tls", "certificate.pem")
    # The collector is off while modules load; `dmsweb.warm` turns it on.
    gc.disable()
    config.load_app()
    from node.logger import services as logger

    logger.start()
    listener = socket.socket(fileno=int(os.environ["DMS_LISTEN_FD"]))
    Path(os.environ["DMS_ALIVE_FILE"]).write_text(f"{os.getpid()}\n")
    Server(config).run(sockets=[listener])


if __name__ == "__main__":
    main()
