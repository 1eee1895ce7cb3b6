"""The bootstep with which a worker of the queue `network` holds the iroh endpoint.

Of the workers of a home, the one with the lock holds it, and the others wait for that lock. Until the owner consents,
the worker only listens on the control socket.
"""

import asyncio
import logging
import threading
from contextlib import suppress
from typing import Any, Final

from celery import bootsteps
from django.conf import settings

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import lock_file_until_exit
from node.wake import NETWORK_QUEUE
from workers.iroh.addresses import PORT_FILE
from workers.iroh.control import SOCKET
from workers.iroh.runner import CLOSE_S, EndpointRunner
from workers.iroh.server import ControlServer
from workers.runtime.queues import list_consumed_queues

logger = logging.getLogger(__name__)
STOP_S: Final = CLOSE_S + 1.0


class IrohEndpoint(bootsteps.StartStopStep):
    """Starts and stops the endpoint's event loop together with the worker."""

    # Beat forks the worker, which must not have threads or locks by then.
    requires = ("celery.worker.components:Pool", "celery.worker.components:Beat")

    def __init__(self, worker: Any, **options: Any) -> None:
        super().__init__(worker, **options)
        self.enabled = NETWORK_QUEUE in list_consumed_queues(worker.app)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name="iroh", daemon=True)
        self._serving: asyncio.Task[Any] | None = None

    def start(self, worker: Any) -> None:
        self._thread.start()

    def close(self, worker: Any) -> None:
        """Close the connections, so that other sites need not wait for a timeout."""
        self._stop.set()
        if self._serving is not None:
            with suppress(RuntimeError):  # the loop has ended already
                self._serving.get_loop().call_soon_threadsafe(self._serving.cancel)
            self._thread.join(STOP_S)

    def _run(self) -> None:
        lock_file_until_exit(settings.DMS_HOME.path("run", "iroh.lock"), wait=True)
        while not self._stop.is_set():
            try:
                asyncio.run(self._serve())
            except asyncio.CancelledError:
                return
            except Exception:
                logger.exception("the event loop of the iroh endpoint has failed, and starts again")
                self._stop.wait(NUMBERS.iroh_check_s)

    async def _serve(self) -> None:
        self._serving = asyncio.current_task()
        socket_path = settings.DMS_HOME.get_socket_path(SOCKET)
        runner = EndpointRunner(socket_path.parent, settings.DMS_HOME.path("run", PORT_FILE))
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(runner.run())
            tasks.create_task(ControlServer(runner, socket_path).serve())
