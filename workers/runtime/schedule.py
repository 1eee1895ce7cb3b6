"""Beat's schedule: how often each periodic task runs, and on which queue. Every task is safe to run twice."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, TypedDict

from capabilities.config.numbers import NUMBERS

# Beat sends an entry with this queue once to each living node.
EACH_NODE: Final = "executor.*"
COPY_SWEEP_S: Final = min(NUMBERS.remote_logs_look_s, NUMBERS.results_copy_s / 2)


class Subject(Enum):
    """Something that a sweep looks after. `workers.runtime.beat` says when it exists."""

    DEPLOYMENTS = auto()
    REMOTE_WORK = auto()
    ARRAYS = auto()
    SCHEDULES = auto()
    HOOK_CALLS = auto()
    TRANSFERS = auto()
    UNSEALED_AUDIT = auto()
    NEWS = auto()
    NOTICES = auto()
    OUTGOING = auto()
    SHARED_POOL = auto()
    # These belong to one node. The site has the subjects of all its nodes.
    ALLOCATIONS = auto()
    ROUTERS = auto()
    SILENT_NODE = auto()
    DRAIN = auto()
    LOST_EXECUTOR = auto()
    UNPROVED_FIREWALL = auto()
    INTERRUPTIBLE_OFFER = auto()
    ORCHESTRATION = auto()


class BeatEntry(TypedDict):
    """An entry of Celery's `beat_schedule`."""

    task: str
    schedule: float
    options: dict[str, str]


def every(task: str, seconds: float, queue: str) -> BeatEntry:
    """Return an entry that sends `task` to `queue` every `seconds`."""
    return {"task": task, "schedule": seconds, "options": {"queue": queue}}


# These need the host node's key, or must run only once for all nodes.
SITE_SCHEDULE: dict[str, BeatEntry] = {
    "nodes": every("workers.tasks.monitor.nodes", NUMBERS.node_look_s, "monitor"),
    "expire-commitments": every(
        "workers.tasks.monitor.expire_commitments", NUMBERS.commit_sweep_s, "monitor"
    ),
    "schedules": every("workers.tasks.orchestrate.schedules", NUMBERS.schedule_look_s, "monitor"),
    "audit-seal": every("workers.tasks.monitor.seal_audit", NUMBERS.audit_seal_s, "monitor"),
    "roles": every("dmsweb.accounts.tasks.keep_roles", NUMBERS.grants_look_s, "monitor"),
    "grants": every("workers.tasks.monitor.grants", NUMBERS.grants_look_s, "monitor"),
    "certificates": every("workers.tasks.monitor.certificates", NUMBERS.grants_look_s, "monitor"),
    "news": every("workers.tasks.monitor.news", NUMBERS.notice_news_s, "monitor"),
    "troubles": every("workers.tasks.monitor.troubles", NUMBERS.notice_troubles_s, "monitor"),
    "clients": every("workers.tasks.monitor.clients", NUMBERS.clients_look_s, "monitor"),
    "demand": every("workers.tasks.orchestrate.demand", NUMBERS.demand_look_s, "network"),
    "hooks": every("workers.tasks.orchestrate.hooks", NUMBERS.hook_sweep_s, "network"),
    "retention": every("workers.tasks.monitor.retention", NUMBERS.retention_sweep_s, "monitor"),
    "backups": every("dmsweb.backup.tasks.look", NUMBERS.backup_look_s, "monitor"),
    "purge-nonces": every("workers.tasks.monitor.purge_nonces", NUMBERS.nonce_purge_s, "monitor"),
    "arrays": every("workers.tasks.orchestrate.arrays", NUMBERS.sweep_pending_s, "orchestrator"),
    "hello": every("workers.tasks.peers.greet", NUMBERS.peer_hello_s, "network"),
    "announce": every("workers.tasks.peers.announce", NUMBERS.p2p_gossip_hello_s, "network"),
    "gossip": every("workers.tasks.peers.gossip", NUMBERS.gossip_round_s, "network"),
    "locate": every("workers.tasks.locating.locate", NUMBERS.location_look_s, "network"),
    "sites": every("workers.tasks.sites.sweep", NUMBERS.sites_sweep_s, "network"),
    "remote-stats": every("workers.tasks.streams.sample", NUMBERS.allocation_sample_s, "network"),
    "remote-logs": every("workers.tasks.streams.logs", NUMBERS.remote_logs_look_s, "network"),
    "results-copies": every("workers.tasks.streams.results_copies", COPY_SWEEP_S, "network"),
    "ssh-logins": every("workers.tasks.streams.ssh_logins", NUMBERS.socket_recheck_s, "network"),
    "remote-volumes": every("workers.tasks.volumes.known", NUMBERS.volume_remote_s, "network"),
    "unknown-volumes": every("workers.tasks.volumes.search", NUMBERS.volume_idle_s, "network"),
    "volume-backups": every("workers.tasks.transfers.backups", NUMBERS.volume_remote_s, "network"),
    "transfers": every("workers.tasks.transfers.sweep", NUMBERS.transfer_retry_s, "network"),
    "notices": every("workers.notice.tasks.sweep", NUMBERS.notice_look_s, "network"),
    "costs": every("workers.tasks.costs.look", NUMBERS.costs_look_s, "network"),
    "outgoing": every("workers.tasks.peers.deliver", NUMBERS.outgoing_look_s, "network"),
}
NODE_SCHEDULE: dict[str, BeatEntry] = {
    "sample": every("workers.tasks.monitor.sample", NUMBERS.usage_sample_s, EACH_NODE),
    "sweep": every("workers.tasks.execute.sweep", NUMBERS.sweep_pending_s, EACH_NODE),
    "compare": every("workers.tasks.execute.compare", NUMBERS.sweep_idle_s, EACH_NODE),
    "disks": every("workers.tasks.execute.disks", NUMBERS.disk_check_s, EACH_NODE),
    "images": every("workers.tasks.images.look", NUMBERS.image_look_s, EACH_NODE),
    "stats": every("workers.tasks.stats.sample", NUMBERS.allocation_sample_s, EACH_NODE),
    "meters": every("workers.tasks.costs.meters", NUMBERS.costs_look_s, EACH_NODE),
    "idle-gpus": every("workers.tasks.stats.idle", NUMBERS.gpu_idle_look_s, EACH_NODE),
    "foreign": every("workers.tasks.stats.foreign", NUMBERS.foreign_check_s, EACH_NODE),
    "terminals": every("workers.tasks.execute.terminals", NUMBERS.exec_lost_s, EACH_NODE),
    "benchmark": every("workers.tasks.benchmark.sweep", NUMBERS.benchmark_sweep_s, EACH_NODE),
    "kept-logs": every("workers.tasks.removal.kept", NUMBERS.log_sweep_s, EACH_NODE),
    "firewall": every("workers.tasks.firewall.look", NUMBERS.firewall_look_s, EACH_NODE),
    "executors": every("workers.tasks.execute.look", NUMBERS.executors_check_s, EACH_NODE),
}
BEAT_SCHEDULE: Final = SITE_SCHEDULE | NODE_SCHEDULE
# An entry rests while none of its subjects exists: it runs `sweep_rest_factor` times less often. The others never rest.
# "disks" must not rest: it finds the folders that have no row yet, such as those of uploads.
SUBJECTS: Final[Mapping[str, set[Subject]]] = {
    "nodes": {Subject.SILENT_NODE, Subject.DEPLOYMENTS, Subject.ALLOCATIONS},
    "schedules": {Subject.SCHEDULES},
    "audit-seal": {Subject.UNSEALED_AUDIT},
    "news": {Subject.NEWS},
    "clients": {Subject.DEPLOYMENTS},
    "demand": {Subject.DEPLOYMENTS},
    "hooks": {Subject.HOOK_CALLS},
    "arrays": {Subject.ARRAYS, Subject.DEPLOYMENTS},
    "sites": {Subject.DEPLOYMENTS, Subject.REMOTE_WORK},
    "remote-stats": {Subject.REMOTE_WORK},
    "results-copies": {Subject.DEPLOYMENTS},
    "ssh-logins": {Subject.DEPLOYMENTS},
    "transfers": {Subject.TRANSFERS},
    "notices": {Subject.NOTICES},
    "outgoing": {Subject.OUTGOING},
    "gossip": {Subject.SHARED_POOL},
    "sweep": {
        Subject.ALLOCATIONS,
        Subject.ROUTERS,
        Subject.ORCHESTRATION,
        Subject.DRAIN,
        Subject.LOST_EXECUTOR,
    },
    "stats": {Subject.ALLOCATIONS, Subject.INTERRUPTIBLE_OFFER},
    "firewall": {Subject.ALLOCATIONS, Subject.ROUTERS, Subject.LOST_EXECUTOR, Subject.UNPROVED_FIREWALL},
    "meters": {Subject.ALLOCATIONS, Subject.REMOTE_WORK},
}
