"""The schedule of periodic tasks: how often each runs, and in which worker. Every task is safe to run twice."""

from __future__ import annotations

import os
from typing import Any

from capabilities.rules.numbers import NUMBERS
from node.workers.rules import on_worker_node


def every(task: str, seconds: float, queue: str) -> dict[str, Any]:
    """Return an entry that runs `task` every `seconds`, in the worker that serves `queue`."""
    return {"task": task, "schedule": seconds, "options": {"queue": queue}}


# The worker of each node sweeps only its own node, and that of the host node also runs the tasks of the site.
HERE = f"executor.{os.environ.get('DMS_NODE_ID', '')}"

OF_THE_SITE: dict[str, dict[str, Any]] = {
    "nodes": every("workers.tasks.monitor.nodes", NUMBERS.node_look_s, "monitor"),
    "expire-commitments": every(
        "workers.tasks.monitor.expire_commitments", NUMBERS.commit_sweep_s, "monitor"
    ),
    "audit-seal": every("workers.tasks.monitor.seal_audit", NUMBERS.audit_seal_s, "monitor"),
    "roles": every("dmsweb.accounts.tasks.keep_roles", NUMBERS.grants_look_s, "monitor"),
    "grants": every("workers.tasks.monitor.grants", NUMBERS.grants_look_s, "monitor"),
    "retention": every("workers.tasks.monitor.retention", NUMBERS.retention_sweep_s, "monitor"),
    "purge-nonces": every("workers.tasks.monitor.purge_nonces", NUMBERS.nonce_purge_s, "monitor"),
    "hello": every("workers.tasks.peers.greet", NUMBERS.peer_hello_s, "network"),
    "announce": every("workers.tasks.peers.announce", NUMBERS.p2p_gossip_hello_s, "network"),
    "locate": every("workers.tasks.locating.locate", NUMBERS.location_look_s, "network"),
    "sites": every("workers.tasks.sites.sweep", NUMBERS.sites_sweep_s, "network"),
    "remote-stats": every("workers.tasks.streams.sample", NUMBERS.allocation_sample_s, "network"),
    "remote-logs": every("workers.tasks.streams.logs", NUMBERS.remote_logs_look_s, "network"),
    "remote-volumes": every("workers.tasks.volumes.known", NUMBERS.volume_remote_s, "network"),
    "unknown-volumes": every("workers.tasks.volumes.search", NUMBERS.volume_idle_s, "network"),
    "outgoing": every("workers.tasks.peers.deliver", NUMBERS.outgoing_look_s, "network"),
}
OF_THE_NODE: dict[str, dict[str, Any]] = {
    "sample": every("workers.tasks.monitor.sample", NUMBERS.usage_sample_s, HERE),
    "sweep": every("workers.tasks.execute.sweep", NUMBERS.sweep_pending_s, HERE),
    "compare": every("workers.tasks.execute.compare", NUMBERS.sweep_idle_s, HERE),
    "disks": every("workers.tasks.execute.disks", NUMBERS.disk_check_s, HERE),
    "images": every("workers.tasks.images.look", NUMBERS.image_look_s, HERE),
    "stats": every("workers.tasks.stats.sample", NUMBERS.allocation_sample_s, HERE),
    "idle-gpus": every("workers.tasks.stats.idle", NUMBERS.gpu_idle_look_s, HERE),
    "foreign": every("workers.tasks.stats.foreign", NUMBERS.foreign_check_s, HERE),
    "terminals": every("workers.tasks.execute.terminals", NUMBERS.exec_lost_s, HERE),
    "benchmark": every("workers.tasks.benchmark.sweep", NUMBERS.benchmark_sweep_s, HERE),
    "kept-logs": every("workers.tasks.removal.kept", NUMBERS.log_sweep_s, HERE),
    "executors": every("workers.tasks.execute.look", NUMBERS.executors_check_s, HERE),
}
# The tasks of the site need the host node's key, and must run only once for all nodes.
BEAT_SCHEDULE = OF_THE_NODE if on_worker_node() else OF_THE_SITE | OF_THE_NODE
