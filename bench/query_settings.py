"""Django settings with which the web process writes each of its queries as a line of `log/queries.log`.

They also work in the code of an earlier release.
"""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

from django.db.backends.signals import connection_created
from django.dispatch import receiver

from dmsweb.settings import *  # noqa: F403


def log_query(execute: Callable[..., object], sql: str, *arguments: object) -> object:
    """Log a query of the web process, and execute it."""
    # Asked each time, because the site's processes are forked from one that has loaded the settings.
    if os.environ.get("DMS_PROCESS") == "web":
        with Path(os.environ["DMS_HOME"], "log", "queries.log").open("a") as file:
            file.write(" ".join(sql.split()) + "\n")
    return execute(sql, *arguments)


@receiver(connection_created)
def install_query_log(connection: Any, **_: object) -> None:
    """Log the queries of a new connection."""
    if log_query not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, log_query)
