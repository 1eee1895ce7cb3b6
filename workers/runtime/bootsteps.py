"""Bootsteps of a Celery worker: it does the work of its home's node, and runs or watches its beat."""

import logging
import os
import signal
import threading
from contextlib import closing
from functools import partial
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any

from celery import Celery, bootsteps
from celery.signals import worker_ready
from django.conf import settings
from django.db import Error as DatabaseFault
from django.db import close_old_connections

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import lock_file_until_exit
from node.logger import services as logger_settings
from node.models import Node
from node.wake import EXECUTOR
from node.workers.delay import NODE_LOCK
from node.workers.stopping import STOPPING
from workers.runtime import lifecycle
from workers.runtime.beat import Scheduler
from workers.runtime.periodic import send_periodic_tasks
from workers.runtime.queues import list_consumed_queues
from workers.runtime.shutdown import start_graceful_shutdown
from workers.runtime.threads import run_in_thread

logger = logging.getLogger(__name__)


class NodeWorker(bootsteps.StartStopStep):
    """Does the work of the home's node while this worker holds the node's lock: its queue and its threads.

    A worker that finds the lock taken serves its other queues, and takes over when the holder ends. It needs no
    broker for that. One whose `-Q` or `-X` leaves out the node's queue never takes the lock.
    """

    # Beat forks the worker, which must not have threads or locks by then.
    requires = ("celery.worker.components:Pool", "celery.worker.components:Beat")

    def __init__(self, worker: Any, **options: Any) -> None:
        super().__init__(worker, **options)
        self._queue = worker.app.amqp.queues[EXECUTOR]
        self.enabled = self._queue.name in list_consumed_queues(worker.app)
        # A stop waits for a take-over that has begun, so that the node's last word is the goodbye.
        self._changing = threading.Lock()
        self._held: Node | None = None

    def start(self, worker: Any) -> None:
        node, lock = lifecycle.load_own_node(), settings.DMS_HOME.path("run", NODE_LOCK)
        if not lock_file_until_exit(lock):
            logger.info("another worker holds the node %s; this one takes over when that one ends", node.name)
            worker.app.amqp.queues.deselect(self._queue.name)
            run_in_thread("standby", partial(self._take_over_when_free, worker, node, lock))
        elif not self._start_node_work(node):
            raise SystemExit(1)

    def close(self, worker: Any) -> None:
        """Leave the node. The lock stays until the process ends, because its tasks may still run."""
        start_graceful_shutdown()
        with self._changing:
            node, self._held = self._held, None
        if node is not None:
            lifecycle.shut_down_node(node)

    def _start_node_work(self, node: Node) -> bool:
        """Begin the node's work. Return False if this worker stops, or must stop."""
        with self._changing:
            if STOPPING.is_set() or not lifecycle.prepare_node_takeover(node):
                return False
            self._held = node
            lifecycle.start_node_threads(node)
        return True

    def _take_over_when_free(self, worker: Any, node: Node, lock: Path) -> None:
        lock_file_until_exit(lock, wait=True)
        try:
            while not STOPPING.is_set():
                try:
                    if not self._start_node_work(node):
                        break
                    self._consume(worker)
                    logger.info("this worker has taken over the node %s", node.name)
                    return
                except DatabaseFault as error:
                    logger.warning("taking over the node failed, trying again: %s", error)
                    close_old_connections()
                    STOPPING.wait(1.0)
        except Exception:
            logger.exception("this worker cannot take over the node %s", node.name)
        # It has the lock and does not do the work. Only its end lets another worker try.
        if not STOPPING.is_set():
            os.kill(os.getpid(), signal.SIGTERM)

    def _consume(self, worker: Any) -> None:
        # The first is for the next connection to the broker, the second for the present one.
        worker.app.amqp.queues.select_add(self._queue)
        worker.consumer.call_soon(worker.consumer.add_task_queue, self._queue.name)
        send_periodic_tasks([self._queue.name])


class BeatThread(bootsteps.StartStopStep):
    """Runs beat in a thread of a worker that has the option `--beat-thread`."""

    requires = ("celery.worker.components:Pool", "celery.worker.components:Beat")

    def __init__(self, worker: Any, beat_thread: bool = False, **options: Any) -> None:
        super().__init__(worker, **options)
        self.enabled = beat_thread

    def start(self, worker: Any) -> None:
        run_in_thread("beat", partial(self._send_until_stop, worker.app))

    def _send_until_stop(self, app: Celery) -> None:
        while not STOPPING.is_set():
            try:
                with closing(Scheduler(app=app)) as scheduler:
                    while not STOPPING.is_set():
                        STOPPING.wait(scheduler.tick())
            except Exception:
                logger.exception("beat has failed, and starts again")
                STOPPING.wait(NUMBERS.beat_look_s)


class BeatWatch(bootsteps.StartStopStep):
    """Ends a worker of the supervisor whose beat has died. Celery would not start another; the supervisor does."""

    def __init__(self, consumer: Any, **options: Any) -> None:
        super().__init__(consumer, **options)
        self.enabled = consumer.controller.beat is not None and "DMS_ALIVE_FILE" in os.environ
        self._timer: Any = None

    def start(self, consumer: Any) -> None:
        self._timer = consumer.timer.call_repeatedly(
            NUMBERS.beat_look_s, self._check_beat, (consumer.controller.beat,)
        )

    def stop(self, consumer: Any) -> None:
        """Stop looking until the next connection to the broker."""
        if self._timer is not None:
            self._timer.cancel()

    def _check_beat(self, beat: BaseProcess) -> None:
        if not beat.is_alive() and not STOPPING.is_set():
            logger.error("beat has ended with exit code %s: stopping, to be started again", beat.exitcode)
            os.kill(os.getpid(), signal.SIGTERM)


@worker_ready.connect
def on_worker_ready(**_: Any) -> None:
    """Follow the node's logging settings. Under a supervisor, write the pid to the file in which it expects it."""
    logger_settings.start_settings_watch()
    if file := os.environ.get("DMS_ALIVE_FILE"):
        Path(file).write_text(f"{os.getpid()}\n")
