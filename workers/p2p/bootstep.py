"""The bootstep with which a worker of the queue `network` hosts libp2p.

The library takes much memory, so the host starts only when the site needs it. Of the workers of a home, the one with
the lock runs it, and the others wait for that lock.

Any process asks for the host by creating `run/libp2p.needed`. The supervisor then installs the packages, and starts a
further worker named `network`.
"""

import logging
import os
import threading
from importlib.util import find_spec
from typing import Any

from celery import bootsteps
from django.conf import settings
from django.db import connections

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import lock_file_until_exit
from node.peers.rules import hosting
from node.peers.services.network import has_libp2p_only_peer
from node.wake import NETWORK_QUEUE
from workers.runtime.queues import list_consumed_queues
lazy from workers.p2p.host_runner import HostRunner

logger = logging.getLogger(__name__)
POLL_S = 0.5


class Network(bootsteps.StartStopStep):
    """Starts and stops the libp2p host together with the worker."""

    # Beat forks the worker, which must not have threads or locks by then.
    requires = ("celery.worker.components:Pool", "celery.worker.components:Beat")

    def __init__(self, worker: Any, without_libp2p: bool = False, **options: Any) -> None:
        super().__init__(worker, **options)
        self.enabled = (
            not without_libp2p
            and hosting.is_p2p_allowed()
            and NETWORK_QUEUE in list_consumed_queues(worker.app)
        )
        self._bind = os.environ.get("DMS_BIND", "127.0.0.1")
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name="libp2p", daemon=True)
        self._host: HostRunner | None = None

    def start(self, worker: Any) -> None:
        home = settings.DMS_HOME
        # Before the look at the peers, so that a peer which comes after it leaves its demand.
        home.p2p_on_demand_file.touch()
        if not home.p2p_needed_file.exists() and (hosting.is_p2p_configured() or has_libp2p_only_peer()):
            home.p2p_needed_file.touch()
        connections.close_all()
        self._thread.start()

    def close(self, worker: Any) -> None:
        """End the host, and with it its lease. Its tasks that do not end in time die with the process."""
        self._stop.set()
        if self._host is not None:
            self._host.cancel()
            self._thread.join(NUMBERS.p2p_stop_s)
            # The next start decides anew whether the site needs a host.
            settings.DMS_HOME.p2p_needed_file.unlink(missing_ok=True)

    def _run(self) -> None:
        home = settings.DMS_HOME
        while not home.p2p_needed_file.exists():
            if self._stop.wait(POLL_S):
                return
            # A supervisor of this home deletes the file when it stops.
            if not home.p2p_on_demand_file.exists():
                home.p2p_on_demand_file.touch()
        if find_spec("libp2p") is None:
            logger.warning(
                "the packages of requirements/p2p.txt are not installed: %s", hosting.WITHOUT_LIBP2P_TEXT
            )
            return
        lock_file_until_exit(home.path("run", "libp2p.lock"), wait=True)
        self._host = HostRunner(self._bind, self._stop)
        self._host.run()
