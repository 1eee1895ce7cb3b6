"""uvicorn as `./dms up` and `runserver` configure it. The supervisor holds the listening socket (DMS_LISTEN_FD)."""

import gc
import os
import socket
from pathlib import Path

import uvicorn

from capabilities.config.numbers import NUMBERS
from dmsweb.env import is_tls_self_signed
from dmsweb.home import Home

GRACE_S = 3


def build_server() -> uvicorn.Server:
    """Load the site and return its server. When that stops, open requests get GRACE_S seconds, and WebSockets close."""
    public = bool(os.environ.get("DMS_PUBLIC_URL"))
    config = uvicorn.Config(
        "dmsweb.asgi:application",
        lifespan="on",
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
    if is_tls_self_signed():
        home = Home.from_environment()
        config.ssl_keyfile = home.path("tls", "key.pem")
        config.ssl_certfile = home.path("tls", "certificate.pem")
    # The collector is off while modules load; `dmsweb.warm` turns it on.
    gc.disable()
    config.load_app()
    return uvicorn.Server(config)


def main() -> None:
    """Serve until a signal stops the process."""
    loaded = build_server()
    listener = socket.socket(fileno=int(os.environ["DMS_LISTEN_FD"]))
    Path(os.environ["DMS_ALIVE_FILE"]).write_text(f"{os.getpid()}\n")
    loaded.run(sockets=[listener])


if __name__ == "__main__":
    main()
