"""The worker's queues, its periodic wake-ups and its sign of life."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.ci

LOAD = "from dmsweb.celery import app; app.loader.import_default_modules();"


def test_worker_imports_no_unused_modules() -> None:
    """Each costs every start of a site processor time, and memory as long as it runs."""
    code = (
        f"import sys; {LOAD} import workers.p2p.bootstep;"
        "unused = {'libp2p', 'psycopg', 'unittest', 'django.test'};"
        "print(sorted(unused & set(sys.modules)))"
    )
    environment = os.environ | {"DMS_PROCESS": "worker"}
    done = subprocess.run(
        [sys.executable, "-c", code],
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.stdout == "[]\n", done.stderr


@pytest.mark.sqlite
def test_thread_reuses_its_sqlite_connection_between_tasks() -> None:
    """Celery would open a new one for each task."""
    code = (
        f"{LOAD} from celery.fixups.django import DjangoWorkerFixup;"
        "from django.db import connection; connection.ensure_connection();"
        "first = connection.connection; DjangoWorkerFixup(app).close_database();"
        "connection.ensure_connection(); print(connection.connection is first)"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=120, check=False
    )
    assert done.stdout == "True\n", done.stderr
