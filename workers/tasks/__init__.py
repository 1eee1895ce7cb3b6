"""Celery tasks, which only call services. Every task may run twice, and the sweeps replace a lost one.

A task's registered name is a wire format: messages in the broker outlast an upgrade. A renamed function keeps it with
`name=`.
"""

from workers.tasks import (
    benchmark,
    costs,
    execute,
    firewall,
    images,
    locating,
    monitor,
    node_streams,
    orchestrate,
    peers,
    removal,
    sites,
    stats,
    storage,
    streams,
    subnet,
    transfers,
    volumes,
)

__all__ = [
    "benchmark",
    "costs",
    "execute",
    "firewall",
    "images",
    "locating",
    "monitor",
    "node_streams",
    "orchestrate",
    "peers",
    "removal",
    "sites",
    "stats",
    "storage",
    "streams",
    "subnet",
    "transfers",
    "volumes",
]
