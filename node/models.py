"""Nodes and their offers, reservations, ports, samples, events and nonces."""

from __future__ import annotations

import uuid
from typing import ClassVar

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded, RecordedRows
from capabilities.models import Identity
from capabilities.statement_columns import StatedEvent
from node.actors.models import IdempotentRequest as IdempotentRequest
from node.allowance.models import Allowance as Allowance
from node.backup.models import BackupRepository as BackupRepository
from node.backup.models import BackupRun as BackupRun
from node.backup.models import Snapshot as Snapshot
from node.firewall.models import FirewallRule as FirewallRule
from node.hosts.models import Host as Host
from node.hosts.models import Leadership as Leadership
from node.image.models import Image as Image
from node.notice.models import Channel as Channel
from node.notice.models import Delivery as Delivery
from node.notice.models import Notice as Notice
from node.peers.models import Invitation as Invitation
from node.peers.models import NetworkHost as NetworkHost
from node.peers.models import Outgoing as Outgoing
from node.peers.models import Peer as Peer
from node.peers.models import PeerEvent as PeerEvent
from node.peers.models import ShownToken as ShownToken
from node.periodic.models import PeriodicTask as PeriodicTask
from node.site.models import SiteSettings as SiteSettings
from node.storage.models import SiteStorage as SiteStorage
from node.storage.models import StoredFile as StoredFile
from node.volume.models import Volume as Volume

# Large columns to defer when a list shows only the node's name.
DOCUMENTS = ("hardware", "executors", "location", "price", "preferences", "public_key")


class OwnNodes(models.Manager["Node"]):
    """The nodes of this site, without those of other sites."""

    def get_queryset(self) -> models.QuerySet[Node]:
        return RecordedRows(self.model, using=self._db).filter(site="")


class Node(Recorded):
    """A node of this site, or a node for which another site has bid. Fields are grouped by who writes them.

    As in the original DMS, a node has four ids: UUID (primary key), CID of the public key record, libp2p peer id
    and DID. The manager `objects` returns this site's nodes; `known` returns all nodes.
    """

    not_recorded = (
        "hostname",
        "hardware",
        "executors",
        "firewall",
        "router_engine",
        "release",
        "last_seen_at",
        "lost_at",
        "left_at",
    )
    recorded_as = {
        "observed_location": "observed",
        "drain_moves_services": "vacating",
        "drain_deadline": "vacate_by",
    }

    # Registered once, when the node's key is made.
    id = models.UUIDField(primary_key=True, default=uuid.uuid4, editable=False)
    identity = models.OneToOneField(Identity, on_delete=models.PROTECT, related_name="node")
    name = models.CharField(max_length=64, unique=True, help_text="The name of this machine for people.")
    peer_id = models.CharField(max_length=128, unique=True, editable=False)
    cid = models.CharField(max_length=128, unique=True, editable=False)
    public_key = models.BinaryField(editable=False, help_text="libp2p-protobuf public key.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    site = models.CharField(
        max_length=160,
        blank=True,
        db_index=True,
        editable=False,
        help_text="DID of the other site that it belongs to; empty: this one.",
    )

    # Measured by the node's worker.
    hostname = models.CharField(max_length=255, blank=True, editable=False)
    hardware = models.JSONField(default=dict, blank=True, editable=False, help_text="Last hardware facts.")
    executors = models.JSONField(
        default=dict, blank=True, editable=False, help_text="Executor name to availability, with the reason."
    )
    firewall = models.JSONField(
        default=dict, blank=True, editable=False, help_text="The result of its firewall's last proof."
    )
    router_engine = models.CharField(
        max_length=64,
        blank=True,
        editable=False,
        help_text="A digest of the engine on which it runs routers; empty if it cannot join private networks.",
    )
    release = models.CharField(
        max_length=64,
        blank=True,
        editable=False,
        help_text="The release of the code that acts for it. All nodes of a site have the same.",
    )
    last_seen_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="Its worker's last sign of life."
    )
    left_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="Its worker has said that it stops, and is not back."
    )
    removed_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="An operator has given it up, and it is not back."
    )
    lost_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="Its worker has vanished; noticed then, until it is back.",
    )

    # Set by the operator.
    location = models.JSONField(default=dict, blank=True, help_text="continent, country, city.")
    observed_location = models.JSONField(
        db_column="observed",
        default=dict,
        blank=True,
        editable=False,
        help_text="Where its public address says that it is.",
    )
    price = models.JSONField(
        default=dict, blank=True, help_text="For an hour: amount as a decimal in text, currency."
    )
    preferences = models.JSONField(
        default=dict,
        blank=True,
        editable=False,
        help_text="The rules of the owner about the work that the node accepts.",
    )
    firewall_waived_by = models.CharField(
        max_length=160,
        blank=True,
        editable=False,
        help_text="This person has accepted that work runs without the firewall while that does not hold.",
    )
    draining_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="Takes no new work since then."
    )
    drained_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="Nothing has run here any more since then."
    )
    drain_reason = models.CharField(max_length=200, blank=True, editable=False)
    drain_moves_services = models.BooleanField(
        db_column="vacating", default=False, editable=False, help_text="Its drain moves services away."
    )
    drain_deadline = models.DateTimeField(
        db_column="vacate_by",
        null=True,
        blank=True,
        editable=False,
        help_text="Its drain stops what has not left by then.",
    )

    objects = OwnNodes()  # type: ignore[misc, assignment]
    known = RecordedRows.as_manager()

    def __str__(self) -> str:
        return self.name

    @property
    def allowances(self) -> list[str]:
        """The allowances for everybody who may deploy here."""
        return [row.allowance for row in self.allowed.all() if row.for_everybody]


class BenchmarkRun(models.Model):
    """One benchmark run on a node. The results of the newest successful run apply.

    wanted -> running -> done or failed. The periodic sweep marks a run as failed if its worker has exited.
    """

    class Status(models.TextChoices):
        """The states of a benchmark."""

        WANTED = "wanted"
        RUNNING = "running"
        DONE = "done"
        FAILED = "failed"

    node = models.ForeignKey(Node, on_delete=models.CASCADE, related_name="benchmarks")
    status = models.CharField(max_length=10, choices=Status.choices, default=Status.WANTED)
    asked_by = models.CharField(max_length=255, blank=True, help_text="A DID; empty: the node itself.")
    forced = models.BooleanField(default=False, help_text="Also while work runs.")
    reason = models.CharField(max_length=200, blank=True, help_text="Why it was asked for, or why it failed.")
    version = models.PositiveIntegerField(default=0, help_text="The version of the method.")
    hardware = models.CharField(max_length=64, blank=True, help_text="Fingerprint of what was measured.")
    results = models.JSONField(default=dict, blank=True, help_text="Figure to value, unit and method.")
    asked_at = models.DateTimeField(default=timezone.now)
    started_at = models.DateTimeField(null=True, blank=True)
    ended_at = models.DateTimeField(null=True, blank=True)

    class Meta:
        indexes = [models.Index(fields=["node", "-asked_at"], name="benchmark_newest")]
        constraints = [
            models.UniqueConstraint(
                fields=["node"],
                condition=models.Q(status__in=["wanted", "running"]),
                name="one_benchmark_at_once",
            )
        ]

    def __str__(self) -> str:
        return f"{self.status} benchmark of {self.node}"


class Onboarding(Recorded):
    """The resources that a node offers. A node without this row is not onboarded and offers nothing."""

    not_recorded = ("generation", "over_ram_bytes", "gpu_faults", "updated_at")

    node = models.OneToOneField(Node, on_delete=models.CASCADE, related_name="onboarding")
    cpu_centicores = models.BigIntegerField(help_text="Cores times 100.")
    ram_bytes = models.BigIntegerField()
    disk_bytes = models.BigIntegerField()
    gpus = models.JSONField(default=list, blank=True, help_text="GPUs offered, each with its identity.")
    no_gpu = models.BooleanField(default=False)
    provisional = models.BooleanField(
        default=False, help_text="The demo has made this offer, so the next onboarding keeps nothing of it."
    )
    gpu_faults = models.JSONField(
        default=dict, blank=True, editable=False, help_text="Why cards are out of use, by their identity."
    )
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    updated_at = models.DateTimeField(auto_now=True)
    generation = models.BigIntegerField(
        default=0,
        editable=False,
        help_text="Raised by each commit: the ledger's lock on databases without one.",
    )
    over_ram_bytes = models.BigIntegerField(
        default=0,
        editable=False,
        help_text="Memory that workloads use now beyond their reservations; new work may reserve it.",
    )

    def __str__(self) -> str:
        return f"onboarding of {self.node}"


class Reservation(models.Model):
    """A ledger entry: resources of a node that are reserved for one allocation.

    A reservation starts as committed ("locked" in the original DMS), becomes allocated when the allocation starts,
    and is deleted on release. A committed reservation expires at `expires_at`.

    A reservation can share the capacity of what it replaces: other deployments (`predecessors`), or reservations of
    its own deployment (`lenders`). It stays committed while any of those still holds a reservation on the node.
    """

    class State(models.TextChoices):
        """The states of a reservation."""

        COMMITTED = "committed"
        ALLOCATED = "allocated"

    node = models.ForeignKey(Node, on_delete=models.PROTECT, related_name="reservations")
    owner = models.ForeignKey(Identity, on_delete=models.PROTECT, related_name="reservations")
    deployment_id = models.CharField(max_length=64, db_index=True)
    allocation_id = models.CharField(max_length=255, unique=True)
    state = models.CharField(max_length=10, choices=State.choices, default=State.COMMITTED)
    cpu_centicores = models.BigIntegerField()
    ram_bytes = models.BigIntegerField()
    disk_bytes = models.BigIntegerField()
    gpus = models.JSONField(default=list, blank=True, help_text="Identity and VRAM of each GPU share.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    expires_at = models.DateTimeField(null=True, blank=True, help_text="Only while committed.")
    predecessors = models.JSONField(
        default=list, blank=True, help_text="Ids of the deployments in whose room it was committed."
    )
    lenders = models.JSONField(
        default=list,
        blank=True,
        help_text="Ids of the lines of its own deployment in whose room it was committed.",
    )

    def __str__(self) -> str:
        return f"{self.state} for {self.allocation_id}"


class PortReservation(models.Model):
    """A port of a node that is reserved for one allocation.

    Only one allocation holds a port at a time. Rows with `is_waiting` set are successors that wait for its release.
    """

    node = models.ForeignKey(Node, on_delete=models.PROTECT, related_name="ports")
    port = models.PositiveIntegerField()
    allocation_id = models.CharField(max_length=255, db_index=True)
    is_waiting = models.BooleanField(
        db_column="heir", default=False, help_text="It gets the port when a predecessor releases it."
    )
    created_at = models.DateTimeField(default=timezone.now, editable=False)

    class Meta:
        verbose_name_plural = "ports"
        constraints = [
            models.UniqueConstraint(
                fields=["node", "port"], condition=models.Q(is_waiting=False), name="port_held_once"
            ),
            models.CheckConstraint(
                condition=models.Q(port__gte=1) & models.Q(port__lte=65_535), name="port_is_a_port"
            ),
        ]

    def __str__(self) -> str:
        return f"{self.node}:{self.port}"


class KeptContainer(models.Model):
    """An exited container or sandbox that is kept on a node, with the size of its files.

    The row remains while a later attempt reuses the container. Its size counts as used disk only while the
    allocation has no reservation.
    """

    node = models.ForeignKey(Node, on_delete=models.CASCADE, related_name="kept_containers")
    owner = models.ForeignKey(Identity, on_delete=models.PROTECT, related_name="kept_containers")
    deployment_id = models.CharField(max_length=64, db_index=True)
    allocation_id = models.CharField(max_length=255)
    executor = models.CharField(max_length=16)
    size_bytes = models.BigIntegerField(help_text="The files that it has written outside volumes.")
    measured_at = models.DateTimeField(default=timezone.now, editable=False)

    class Meta:
        constraints = [models.UniqueConstraint(fields=["allocation_id", "node"], name="container_kept_once")]

    def __str__(self) -> str:
        return f"container of {self.allocation_id}"


class GuestOutput(models.Model):
    """The size of the results and logs that a deployment of another site has stored on a node."""

    node = models.ForeignKey(Node, on_delete=models.CASCADE, related_name="guest_outputs")
    owner = models.ForeignKey(Identity, on_delete=models.PROTECT, related_name="guest_outputs")
    deployment_id = models.CharField(max_length=64)
    results_bytes = models.BigIntegerField()
    log_bytes = models.BigIntegerField()

    class Meta:
        constraints = [models.UniqueConstraint(fields=["node", "deployment_id"], name="guest_output_once")]

    def __str__(self) -> str:
        return f"output of {self.deployment_id}"


class UsageSample(models.Model):
    """The resource usage of the whole machine at one moment."""

    node = models.ForeignKey(Node, on_delete=models.CASCADE, related_name="samples")
    at = models.DateTimeField(default=timezone.now)
    cpu_percent = models.FloatField(help_text="The percent of all cores together, 0 to 100.")
    ram_used_bytes = models.BigIntegerField()
    disk_used_bytes = models.BigIntegerField()
    gpus = models.JSONField(default=list, blank=True)

    class Meta:
        # The newest samples of one node: the usage charts.
        indexes = [models.Index(fields=["node", "-at"], name="sample_newest")]

    def __str__(self) -> str:
        return f"{self.node} at {self.at}"


class ForeignContainer(models.Model):
    """A container on a node's engine that the node did not start. The site lists it but never changes it."""

    node = models.ForeignKey(Node, on_delete=models.CASCADE, related_name="foreign_containers")
    executor = models.CharField(max_length=16, help_text="Whose engine it is on.")
    container_id = models.CharField(max_length=128)
    name = models.CharField(max_length=255)
    image = models.CharField(max_length=512, blank=True)
    state = models.CharField(max_length=32, help_text="The engine's word: running, exited, ...")
    since = models.DateTimeField(null=True, blank=True)
    other_node = models.BooleanField(default=False, help_text="It carries the label of another node.")
    cpu_limit_centicores = models.BigIntegerField(null=True, blank=True)
    ram_limit_bytes = models.BigIntegerField(null=True, blank=True)
    cpu_percent = models.FloatField(
        null=True, blank=True, help_text="The percent of one core, since the sample before."
    )
    ram_used_bytes = models.BigIntegerField(null=True, blank=True)
    seen_at = models.DateTimeField(default=timezone.now)

    class Meta:
        verbose_name = "external container"
        ordering = ["node", "name"]
        constraints = [
            models.UniqueConstraint(
                fields=["node", "executor", "container_id"], name="foreign_container_once"
            ),
        ]

    def __str__(self) -> str:
        return self.name


class NodeEvent(StatedEvent):
    """One event on a node's timeline."""

    node = models.ForeignKey(Node, on_delete=models.CASCADE, related_name="events")
    at = models.DateTimeField(default=timezone.now)
    actor = models.CharField(max_length=160, blank=True, help_text="DID, empty for the node itself.")
    kind = models.CharField(max_length=40)
    data = models.JSONField(default=dict, blank=True)

    class Meta:
        indexes = [models.Index(fields=["node", "-at"], name="node_event_newest")]


class LoggerSettings(Recorded):
    """The log level and log export settings of a node.

    Without this row, the environment sets the level and no logs are exported.
    """

    not_recorded = ("updated_at",)

    node = models.OneToOneField(Node, on_delete=models.CASCADE, related_name="logger")
    level = models.CharField(max_length=8, default="info")
    interval_s = models.PositiveIntegerField(default=5, help_text="Between two sendings.")
    url = models.CharField(max_length=500, blank=True, help_text="Elasticsearch index that takes lines.")
    elastic_enabled = models.BooleanField(default=False)
    apm_url = models.CharField(
        max_length=500, blank=True, help_text="OTLP over HTTP: traces go there, and lines."
    )
    apm_lines_only = models.BooleanField(
        default=False, editable=False, help_text="An earlier release stored apm_url, for lines."
    )
    sealed_api_key = models.BinaryField(
        null=True, blank=True, editable=False, help_text="Encrypted under the site's key."
    )
    version = models.PositiveIntegerField(default=1, editable=False, help_text="Raised by each change.")
    updated_at = models.DateTimeField(auto_now=True)

    class Meta:
        verbose_name_plural = "logger settings"

    def __str__(self) -> str:
        return f"logging of {self.node}"


class SeenNonce(models.Model):
    """An accepted nonce, kept until its envelope has expired. On SQLite it is in a database of its own."""

    database: ClassVar[str] = "nonces"

    key = models.CharField(max_length=255, primary_key=True, help_text="Sender's key and nonce, hashed.")
    expires_ns = models.BigIntegerField(db_index=True)

    def __str__(self) -> str:
        return self.key
