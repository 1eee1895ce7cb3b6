"""The start of a web process under any ASGI server, and its answer while the site lacks something."""

import asyncio
import logging
import os
import resource
import time
import warnings
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from pathlib import Path

import psutil
from django.conf import settings
from django.db import connections
from django.template.loader import render_to_string

from capabilities.rules.product import MANAGE
from capabilities.rules.refusal import Refusal
from dmsweb.api.limits import Application, Receive, Scope, Send, send_asgi_refusal
from dmsweb.env import env_int
from dmsweb.launch.listen import build_local_site_url
from dmsweb.launch.processes import members
from dmsweb.setup.completeness import find_static_files_problem, find_transient_setup_problem
from dmsweb.setup.registration import record_home_identity, register_site_process
from node.logger import services as log_settings
from node.selectors import host_node
from node.workers.rules import is_on_worker_node

logger = logging.getLogger(__name__)
FILES = 65_536
RECHECK_S = 1.0
# Uvicorn logs these messages as faults, though they are none here.
HARMLESS = (
    # A server may ignore the offer, and some clients make it with every request.
    "Unsupported upgrade request.",
    # ASGI has no other way to break a response off, as the site does when a right ends or a service fails.
    "ASGI callable returned without completing response.",
)


class WebProcess:
    """ASGI middleware that answers the lifespan protocol, and every request with 503 until the site is complete.

    `beside` runs for as long as the process serves.
    """

    def __init__(
        self, application: Application, beside: Callable[[], AbstractAsyncContextManager[None]] = nullcontext
    ) -> None:
        self._application, self._beside = application, beside
        self._setup_problem: Refusal | None = None
        self._static_problem: Refusal | None = None
        self._checked_at = 0.0
        # This process' record, as long as it lacks the address.
        self._record: Path | None = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass a request on, or say what is missing."""
        if scope["type"] == "lifespan":
            await self._handle_lifespan(receive, send)
            return
        self._find_address()
        if self._setup_problem and time.monotonic() > self._checked_at + RECHECK_S:
            self._checked_at = time.monotonic()
            await asyncio.to_thread(self._recheck_site)
        problem = self._setup_problem or (
            self._static_problem if self._static_problem and _wants_page(scope) else None
        )
        if problem is None or scope["path"] == "/livez":
            await self._application(scope, receive, send)
        elif scope["type"] == "websocket":
            await send({"type": "websocket.close"})
        else:
            await _send_unavailable(problem, scope, send)

    async def _handle_lifespan(self, receive: Receive, send: Send) -> None:
        await receive()
        try:
            await asyncio.to_thread(self._start)
        except Refusal as refusal:
            await send({"type": "lifespan.startup.failed", "message": refusal.detail_with_hint})
            return
        async with self._beside():
            await send({"type": "lifespan.startup.complete"})
            waiting = asyncio.create_task(self._await_address())
            await receive()
            waiting.cancel()
        await send({"type": "lifespan.shutdown.complete"})

    def _start(self) -> None:
        _raise_open_file_limit()
        logging.getLogger("uvicorn.error").addFilter(lambda record: record.msg not in HARMLESS)
        # WhiteNoise gives Django such iterators, and its files are small.
        warnings.filterwarnings("ignore", "StreamingHttpResponse must consume synchronous iterators")
        if not members.is_supervised():
            os.environ.setdefault("DMS_PROCESS", "web")
            self._setup_problem, self._static_problem = _try_join_site(), find_static_files_problem()
            if problem := self._setup_problem or self._static_problem:
                logger.warning("pages answer 503: %s", problem.detail_with_hint)
            self._record = register_site_process("web")
        log_settings.start_settings_watch()

    def _recheck_site(self) -> None:
        try:
            self._setup_problem = _try_join_site()
        except Refusal as refusal:
            self._setup_problem = refusal

    async def _await_address(self) -> None:
        """The server begins to listen after the startup, and ASGI tells the application nothing of it."""
        for _ in range(100):
            if self._record is None:
                return
            await asyncio.sleep(0.05)
            self._find_address()
        self._record = None  # it listens on a unix socket

    def _find_address(self) -> None:
        if self._record is None:
            return
        sockets = psutil.Process().net_connections("tcp")
        if addresses := sorted(
            connection.laddr for connection in sockets if connection.status == psutil.CONN_LISTEN
        ):
            bind, port = addresses[0]
            _apply_listen_address(bind, port)
            members.record_listen_url(
                self._record, build_local_site_url(bind, port, "https" if settings.DMS_TLS_SELF else "http")
            )
            self._record = None


def _try_join_site() -> Refusal | None:
    """Return what the site lacks. Once that is nothing, note this process' node: it asks the others for their logs."""
    problem = find_transient_setup_problem()
    if problem is None:
        node = host_node()
        os.environ["DMS_NODE_ID"] = str(node.pk)
        if not is_on_worker_node():
            record_home_identity(node)
        connections.close_all()
    return problem


def _apply_listen_address(bind: str, port: int) -> None:
    """Complete the settings, before the first request, with what `./dms up` tells its processes in advance.

    Django advises against changing settings, but has no other way here. Plain uvicorn shows its address only after they
    are loaded, and without the port two sites on one host would share their cookies. Each request reads them anew.
    """
    if bind not in ("0.0.0.0", "::"):
        settings.ALLOWED_HOSTS.append(f"[{bind}]" if ":" in bind else bind)
    # Web processes behind one proxy have different ports, and must have the same cookies.
    if not env_int("DMS_PORT", 0) and not settings.DMS_PUBLIC_URL:
        settings.DMS_PORT = port
        for name in ("SESSION_COOKIE_NAME", "CSRF_COOKIE_NAME"):
            setattr(settings, name, f"{getattr(settings, name).rpartition('_')[0]}_{port}")


def _raise_open_file_limit() -> None:
    """Raise the limit of open files. With the usual 1,024, one person's part of the connections would take them all."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = FILES if hard == resource.RLIM_INFINITY else min(FILES, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def _wants_page(scope: Scope) -> bool:
    """Say whether the answer would be a page, which needs the static files."""
    html = b"text/html" in dict(scope["headers"]).get(b"accept", b"")
    return html or not scope["path"].startswith(("/api/", "/ws/", "/readyz", "/metrics"))


async def _send_unavailable(problem: Refusal, scope: Scope, send: Send) -> None:
    if problem.code not in ("no_static_files", "not_migrated"):
        # Anybody may ask, and the reason names hosts and folders.
        problem = Refusal(
            problem.code, "the site cannot use its database", status=503, hint=f"run {MANAGE} check"
        )
    if not _wants_page(scope):
        await send_asgi_refusal(send, problem)
        return
    headers = [(b"content-type", b"text/html; charset=utf-8"), (b"connection", b"close")]
    await send({"type": "http.response.start", "status": problem.status, "headers": headers})
    await send(
        {"type": "http.response.body", "body": render_to_string("503.html", {"refusal": problem}).encode()}
    )
