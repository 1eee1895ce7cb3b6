"""Celery tasks, which only call services. Every task may run twice, and the sweeps replace a lost one."""

from workers.tasks import (
    benchmark,
    execute,
    files,
    images,
    locating,
    monitor,
    node_streams,
    orchestrate,
    peers,
    removal,
    secrets,
    sites,
    stats,
    streams,
    transfers,
    volumes,
)

__all__ = [
    "benchmark",
    "execute",
    "files",
    "images",
    "locating",
    "monitor",
    "node_streams",
    "orchestrate",
    "peers",
    "removal",
    "secrets",
    "sites",
    "stats",
    "streams",
    "transfers",
    "volumes",
]
