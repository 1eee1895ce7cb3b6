"""The Celery application: `celery -A dmsweb worker`. Tasks only wake workers, so they may get lost; they have no
results."""

import os
import socket
import sys
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any

from celery import Celery
from celery.loaders.app import AppLoader
from celery.signals import beat_init, celeryd_init
from click import Option
from django.conf import settings
from kombu.transport import TRANSPORT_ALIASES

from capabilities.config.numbers import NUMBERS
from dmsweb.home import Home
from dmsweb.launch import site_addresses
from workers.runtime.queues import SITE_QUEUES
from workers.runtime.schedule import BEAT_SCHEDULE
lazy from dmsweb.setup.registration import register_beat_process
lazy from dmsweb.setup.worker import prepare_worker

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "dmsweb.settings")
# Celery would run Django's checks and ignore what they find. They load every page and form, and a worker serves none.
os.environ.setdefault("CELERY_SKIP_CHECKS", "1")
TRANSPORT_ALIASES["rediss"] = "dmsweb.celery_transport:Transport"


class Loader(AppLoader):
    """Imports task modules without the working directory, which may hold anybody's Python files."""

    def import_from_cwd(self, module: str, imp: object = None, package: str | None = None) -> ModuleType:
        return import_module(module, package)


# Celery's support for Django adds the working directory, too. `celery -A dmsweb` needs only the project's folder.
_import_path = [*sys.path, str(Path(__file__).parents[1])]
app = Celery("dmsweb", loader="dmsweb.celery:Loader", task_cls="workers.runtime.shutdown:Task")
sys.path[:] = _import_path
app.config_from_object("django.conf:settings", namespace="CELERY")
app.conf.update(
    accept_content=["json"],
    task_serializer="json",
    task_ignore_result=True,
    task_acks_late=False,
    task_default_queue="orchestrator",
    # `celery purge` empties only the queues that are named here.
    task_queues={name: {"exchange": name, "routing_key": name} for name in SITE_QUEUES},
    task_create_missing_queues=True,
    # Tasks mostly wait for Docker, Redis and the database, and threads share one copy of Django.
    worker_pool="threads",
    worker_concurrency=NUMBERS.worker_threads,
    worker_hijack_root_logger=False,
    worker_prefetch_multiplier=1,
    worker_send_task_events=True,
    broker_connection_retry_on_startup=True,
    broker_connection_max_retries=None,
    # Try to publish only once: callers must not wait for a dead broker, and the sweep finds the work later.
    broker_transport_options={
        "socket_connect_timeout": 2,
        "socket_timeout": 2,
        # A worker only waits for Redis, so it would never notice that a cut has ended its connection.
        "socket_keepalive": True,
        "socket_keepalive_options": {
            socket.TCP_KEEPIDLE: 4,
            socket.TCP_KEEPINTVL: 2,
            socket.TCP_USER_TIMEOUT: 10_000,
        },
        # Do not note in Redis which messages a worker has taken: that takes as long as a short task, and the sweep
        # finds the work of a lost message.
        "ack_emulation": False,
        # Seconds between looks for messages that were taken and for new credentials. Neither exists here.
        "unacked_restore_interval": 3600,
        "reauth_check_interval": 3600,
        "max_retries": 1,
        "interval_start": 0,
        "interval_step": 0,
    },
    beat_schedule=BEAT_SCHEDULE,
    beat_scheduler="workers.runtime.beat:Scheduler",
    imports=[
        "workers.notices.tasks",
        "workers.tasks",
        "workers.runtime.beat",
        "workers.runtime.bootsteps",
        "workers.runtime.periodic",
        "workers.runtime.remote_control",
        "workers.runtime.tracing",
        "dmsweb.accounts.tasks",
        "dmsweb.backup.tasks",
    ],
)
# By name, because their modules need Django's models.
app.steps["worker"].update(
    {
        "workers.runtime.bootsteps:NodeWorker",
        "workers.runtime.bootsteps:BeatThread",
        "workers.runtime.shutdown:Leaving",
        "workers.p2p.bootstep:Network",
        "workers.iroh.bootstep:IrohEndpoint",
    }
)
app.steps["consumer"].update({"workers.runtime.bootsteps:BeatWatch", "workers.runtime.periodic:Sweeps"})
app.user_options["worker"].add(
    Option(["--without-libp2p"], is_flag=True, help="Leave the libp2p host to another worker.")
)
app.user_options["worker"].add(
    Option(["--beat-thread"], is_flag=True, help="Run beat as a thread, which takes less memory than --beat.")
)
# Every thread of every process publishes through this application.
app.set_default()


@app.on_configure.connect
def load_site_addresses(**_: Any) -> None:
    """In the home of a worker node, give the command `celery` the addresses of the site that the node has joined."""
    if not settings.configured:
        os.environ.update(site_addresses.load_unset_variables(Home.from_environment()))


@celeryd_init.connect
def on_worker_init(options: dict[str, object], **_: Any) -> None:
    """Make this process a worker of the home's node, or end it with one line that says what is missing."""
    prepare_worker(app, options)


@beat_init.connect
def on_beat_init(**_: Any) -> None:
    """Make this process the beat of the home's site, or end it with one line that says what is missing."""
    register_beat_process()
