"""How long the rows about nodes are kept."""

from datetime import datetime

from django.db.models import Q

from capabilities.config.numbers import NUMBERS
from capabilities.retention import (
    CascadeRule,
    CustomSweepRule,
    KeepForeverRule,
    MaxAgeRule,
    MaxCountRule,
    RetentionRule,
)
from capabilities.rules.times import NS
from node.actors import nonces
from node.models import BenchmarkRun


def _purge_nonces(now: datetime) -> int:
    return nonces.purge_expired_nonces(int(now.timestamp()) * NS)


OPEN = (BenchmarkRun.Status.WANTED, BenchmarkRun.Status.RUNNING)
RULES: list[RetentionRule] = [
    KeepForeverRule(model="node.Node", why="one for each machine of the site"),
    CascadeRule(model="node.Onboarding", why="one for each node", parent="node.Node"),
    CascadeRule(model="node.LoggerSettings", why="one for each node", parent="node.Node"),
    KeepForeverRule(model="node.SiteSettings", why="one for the site"),
    KeepForeverRule(model="node.BackupRepository", why="one for the site"),
    KeepForeverRule(
        model="node.SiteStorage",
        why="one for the current storage, and one for each storage that the site is moving away from",
    ),
    KeepForeverRule(
        model="node.StoredFile", why="one for each object in the site's storage; deleted with it"
    ),
    KeepForeverRule(
        model="node.Snapshot",
        why="one for each snapshot; the retention rules of the backup repository delete both",
    ),
    MaxCountRule(
        model="node.BackupRun",
        why="the newest backups and the newest restore tests",
        per="kind",
        most=NUMBERS.backup_runs_kept,
    ),
    KeepForeverRule(
        model="node.GuestAgreement", why="one for each guest account, until the lender cleans up"
    ),
    KeepForeverRule(model="node.Computer", why="one for each computer that has joined, until it is revoked"),
    KeepForeverRule(model="node.NetworkHost", why="one for the site"),
    KeepForeverRule(model="node.Leadership", why="one for a site with several hosts"),
    KeepForeverRule(model="node.ServiceCertificate", why="one for Redis, and one for PostgreSQL"),
    KeepForeverRule(model="node.Host", why="one for each host, until it leaves the site"),
    KeepForeverRule(
        model="node.PeriodicTask", why="one for each entry of the schedule; beat deletes the others"
    ),
    KeepForeverRule(
        model="node.FirewallRule", why="one for each node and each site, until somebody withdraws it"
    ),
    KeepForeverRule(
        model="node.Allowance", why="one for each allowance and each holder, until somebody withdraws it"
    ),
    KeepForeverRule(
        model="node.Reservation",
        why="deleted when its allocation ends; the resources of the node bound the number",
    ),
    KeepForeverRule(
        model="node.PortReservation",
        why="deleted when its allocation releases it; at most one for each port",
    ),
    KeepForeverRule(
        model="node.KeptContainer", why="at most one for each allocation; deleted with its container"
    ),
    KeepForeverRule(
        model="node.GuestOutput", why="at most one for each deployment and node; deleted with its files"
    ),
    KeepForeverRule(
        model="node.ForeignContainer",
        why=f"one for each external container, {NUMBERS.foreign_containers_max} at most; deleted with it",
    ),
    KeepForeverRule(
        model="node.Volume",
        why="one for each folder, also on other sites; disks bound their size, and their owner deletes them",
    ),
    KeepForeverRule(
        model="node.Image",
        why="one for each image on an engine, and one for each pull; a failed pull is deleted after a day",
    ),
    MaxCountRule(
        model="node.BenchmarkRun",
        why="only the newest benchmark results of each node are kept",
        per="node",
        most=NUMBERS.benchmarks_kept,
        only=~Q(status__in=OPEN),
    ),
    MaxAgeRule(
        model="node.UsageSample",
        why="one for each node every few seconds",
        moment="at",
        kept_s=NUMBERS.usage_retention_s,
    ),
    MaxAgeRule(
        model="node.NodeEvent",
        why="one for each change of a node",
        moment="at",
        kept_s=NUMBERS.event_retention_s,
    ),
    MaxCountRule(
        model="node.NodeEvent",
        why="the maximum number of events, in case a node changes constantly",
        per="node",
        most=NUMBERS.node_events_max,
    ),
    KeepForeverRule(
        model="node.Peer",
        why=f"one for each known site, {NUMBERS.peers_max} at most; deleted when somebody ends the agreement",
    ),
    MaxAgeRule(
        model="node.PeerEvent",
        why="one row per hello message exchanged with a known site",
        moment="at",
        kept_s=NUMBERS.peer_events_kept_s,
    ),
    MaxCountRule(
        model="node.PeerEvent",
        why="the maximum number of events, in case a site sends hello messages constantly",
        per="peer",
        most=NUMBERS.peer_events_max,
    ),
    MaxAgeRule(
        model="node.PoolMember",
        why="deleted when the site leaves the pool, or after its membership has expired",
        moment="expires_at",
        kept_s=NUMBERS.expired_kept_s,
    ),
    MaxAgeRule(
        model="node.ShownToken",
        why=f"{NUMBERS.shown_tokens_max} at most for each sender; deleted after the token has expired",
        moment="expires_at",
        kept_s=NUMBERS.expired_kept_s,
    ),
    MaxAgeRule(
        model="node.Outgoing",
        why="a message is deleted on delivery; an undeliverable message is kept this long for inspection",
        moment="expires_at",
        kept_s=NUMBERS.undelivered_kept_s,
    ),
    MaxAgeRule(
        model="node.Invitation",
        why="kept after it expires, so that a site that joins too late learns why it is refused",
        moment="expires_at",
        kept_s=NUMBERS.expired_kept_s,
    ),
    KeepForeverRule(
        model="node.Channel", why=f"{NUMBERS.notice_channels_max} at most for a person, beside bell and mail"
    ),
    MaxAgeRule(
        model="node.Delivery",
        why="one row per notification and channel, including test messages",
        moment="asked_at",
        kept_s=NUMBERS.deliveries_kept_s,
    ),
    MaxAgeRule(
        model="node.Notice",
        why="one row per notification and recipient",
        moment="created_at",
        kept_s=NUMBERS.notices_kept_s,
    ),
    MaxCountRule(
        model="node.Notice",
        why="the maximum number of notifications, in case a person's work fails constantly",
        per="to",
        most=NUMBERS.notices_max,
    ),
    MaxAgeRule(
        model="node.IdempotentRequest",
        why="one for each change that came with an Idempotency-Key",
        moment="created_at",
        kept_s=NUMBERS.idempotency_kept_s,
    ),
    MaxCountRule(
        model="node.IdempotentRequest",
        why="the maximum number of keys, in case a program sends changes constantly",
        per="caller",
        most=NUMBERS.idempotency_keys_max,
    ),
    CustomSweepRule(
        model="node.SeenNonce",
        why="deleted a few minutes after its message expires; checked once a minute",
        by=_purge_nonces,
    ),
]
