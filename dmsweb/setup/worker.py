"""The start of `celery -A dmsweb worker`: checks its options and the site, and finds the home's node and its queues."""

import os
from collections.abc import Mapping
from typing import Any

from celery import Celery
from celery.concurrency import get_implementation
from django.db import Error as DatabaseFault
from django.db import connections

from capabilities.config.garbage_collection import freeze_loaded_objects
from capabilities.rules.refusal import Refusal
from dmsweb.database import schema
from dmsweb.setup.completeness import require_complete_site
from dmsweb.setup.registration import record_home_identity, register_site_process
from node.workers.rules import is_on_worker_node
from workers.runtime import lifecycle, queues
from workers.runtime.heartbeat import RELEASE_VARIABLE


def prepare_worker(app: Celery, options: Mapping[str, Any]) -> None:
    """Prepare a worker with these options of the command line. Raises SystemExit with the reason if it cannot work."""
    os.environ.setdefault("DMS_PROCESS", "worker")
    try:
        _require_thread_pool(app, options)
        # A worker node compares releases with each heartbeat instead.
        if not is_on_worker_node():
            require_complete_site()
        node = lifecycle.load_own_node()
        record_home_identity(node)
        queues.configure_worker_queues(app, node.pk, requested=options.get("queues") or ())
        register_site_process(
            "worker+beat" if options.get("beat") or options.get("beat_thread") else "worker"
        )
    except Refusal as refusal:
        raise SystemExit(refusal.detail_with_hint) from None
    except DatabaseFault as error:
        raise SystemExit(f"the database cannot be used: {' '.join(str(error).split())}") from None
    finally:
        # `--beat` forks this process, and a connection must not be shared.
        connections.close_all()
    os.environ["DMS_NODE_ID"] = str(node.pk)
    os.environ[RELEASE_VARIABLE] = schema.compute_release_id()
    freeze_loaded_objects()


def _require_thread_pool(app: Celery, options: Mapping[str, Any]) -> None:
    """Refuse other pools than threads. Celery itself replaces `-P prefork` by the configured pool."""
    pool = get_implementation(options.get("pool") or app.conf.worker_pool)
    if pool is not get_implementation("threads"):
        raise Refusal(
            "bad_pool",
            f"the pool {pool.__module__.rpartition('.')[2]} cannot run these tasks, which need threads",
            hint="leave out --pool",
        )
    if options.get("autoscale"):
        raise Refusal(
            "bad_pool",
            "the pool of threads cannot be scaled",
            hint="give --concurrency in place of --autoscale: threads start only when they are needed",
        )
