"""Serves logs, terminals and ports of this node to other nodes of the site.

Each log and terminal has its own thread, because it may last for hours. The asking side limits their number.
"""

from __future__ import annotations

import functools
from typing import Any

from celery import shared_task

from workers.remote.nodes import server
from workers.runtime.threads import in_thread
from workers.streams.connection import serving


@shared_task(name="workers.tasks.elsewhere.logs")
def logs(pipe: str, allocation_id: str, what: str, query: dict[str, Any]) -> None:
    """Write the log of an allocation on this node into a pipe."""
    in_thread("node-log", functools.partial(server.logs, pipe, allocation_id, what, query))


@shared_task(name="workers.tasks.elsewhere.terminal")
def terminal(pipe: str, allocation_id: str, command: dict[str, Any]) -> None:
    """Open a terminal in an allocation on this node, and connect it to a pipe."""
    in_thread("node-terminal", functools.partial(server.terminal, pipe, allocation_id, command))


@shared_task(name="workers.tasks.elsewhere.volume")
def volume(pipe: str, volume_id: int, command: dict[str, Any]) -> None:
    """Work on the files of a volume on this node, and connect the work to a pipe."""
    in_thread("node-terminal", functools.partial(server.volume, pipe, volume_id, command))


@shared_task
def port(pipe: str, allocation_id: str, number: int) -> None:
    """Connect a pipe to a port of an allocation on this node."""
    serving.serve(pipe, allocation_id, number)
