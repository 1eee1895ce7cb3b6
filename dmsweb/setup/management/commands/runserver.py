"""`runserver` runs uvicorn, configured as under `./dms up`: Django's own server has no WebSockets."""

import os
import threading
from contextlib import suppress
from typing import Any, NoReturn

import uvicorn
from django.conf import settings
from django.contrib.staticfiles.management.commands import runserver
from django.db import connections
from django.utils import autoreload

from dmsweb.launch import web
from dmsweb.launch.listen import build_local_site_url, open_listener
from dmsweb.launch.report import StartupError
from dmsweb.setup import checks
from dmsweb.setup.certificate import ensure_certificate
from dmsweb.setup.completeness import find_transient_setup_problem
from dmsweb.setup.management.base import SiteCommand


class Command(SiteCommand, runserver.Command):
    """Django's command reads the address and reloads. WhiteNoise serves static files, whatever the options say."""

    help = "Starts the site's web process, and starts it again when the code changes."
    default_port = os.environ.get("DMS_PORT") or "8000"
    addr: str
    port: str
    _server: uvicorn.Server | None = None

    @property
    def _bind(self) -> str:
        return "0.0.0.0" if self.addr == "0" else self.addr

    def run(self, **options: Any) -> None:
        """Serve until a signal or a change of the code."""
        # what it raises ends the command; within the reloader it would end only a thread
        find_transient_setup_problem()
        if settings.DMS_TLS_SELF:
            ensure_certificate(settings.DMS_HOME, [self._bind, *settings.ALLOWED_HOSTS])
        autoreload.autoreload_started.connect(_watch_static)
        self._ended = threading.Event()
        try:
            super().run(**options)
        finally:
            # The reloader has the main thread and with it the signals, so uvicorn does not see them.
            if self._server is not None:
                self._server.should_exit = True
                self._ended.wait(web.GRACE_S + 1)

    def inner_run(self, *args: Any, **options: Any) -> None:
        """Check the site, and run the server."""
        autoreload.raise_last_exception()
        bind, port = self._bind, int(self.port)
        try:
            listener = open_listener(bind, port)
        except (StartupError, OverflowError) as error:
            self._fail(f"{error}; choose another address or port: runserver [ADDRESS:]PORT")
        server = web.build_server()
        if not options["skip_checks"]:
            self.stdout.write("Performing system checks...\n\n")
            checks.register()
            self.check(display_num_errors=True)
            connections.close_all()
        url = build_local_site_url(
            bind, listener.getsockname()[1], "https" if settings.DMS_TLS_SELF else "http"
        )
        self.stdout.write(f"Starting development server at {url}/\nQuit the server with CONTROL-C.")
        self.stdout.flush()
        self._server = server
        # uvicorn raises a signal again when it has stopped, and exits if the application refuses to start.
        with suppress(KeyboardInterrupt, SystemExit):
            server.run(sockets=[listener])
        self._ended.set()
        if not server.started:
            self._fail("the web process cannot start")

    def _fail(self, reason: str) -> NoReturn:
        self.stderr.write(f"Error: {reason}")
        os._exit(1)  # `sys.exit` would end only the thread in which the reloader runs this


def _watch_static(sender: autoreload.BaseReloader, **_: Any) -> None:
    """Start again after a change of a style or a script, too, because the start collects them."""
    sender.watch_dir(settings.BASE_DIR / "static" / "dms", "**/*")
