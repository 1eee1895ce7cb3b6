"""Nodes and their offers, reservations, ports, samples, events and nonces."""

import uuid
from typing import ClassVar

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded, RecordedRows
from capabilities.models import Identity
from capabilities.statement_columns import StatedEvent
from node.actors.models import IdempotentRequest as IdempotentRequest
from node.allowances.models import Allowance as Allowance
from node.backups.models import BackupRepository as BackupRepository
from node.backups.models import BackupRun as BackupRun
from node.backups.models import Snapshot as Snapshot
from node.firewall.models import FirewallRule as FirewallRule
from node.guests.models import Computer as Computer
from node.guests.models import GuestAgreement as GuestAgreement
from node.hosts.models import Host as Host
from node.hosts.models import Leadership as Leadership
from node.images.models import Image as Image
from node.logger.rules.settings import LEVELS
from node.notices.models import Channel as Channel
from node.notices.models import Delivery as Delivery
from node.notices.models import Notice as Notice
from node.peers.models import Invitation as Invitation
from node.peers.models import NetworkHost as NetworkHost
from node.peers.models import Outgoing as Outgoing
from node.peers.models import Peer as Peer
from node.peers.models import PeerEvent as PeerEvent
from node.peers.models import PoolMember as PoolMember
from node.peers.models import ShownToken as ShownToken
from node.periodic.models import PeriodicTask as PeriodicTask
from node.site.models import SiteSettings as SiteSettings
from node.storage.models import SiteStorage as SiteStorage
from node.storage.models import StoredFile as StoredFile
from node.volumes.models import Volume as Volume
from node.workers.models import ServiceCertificate as ServiceCertificate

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
    id = models.UUIDField(
        "ID", primary_key=True, default=uuid.uuid4, editable=False, help_text="The UUID of the node."
    )
    identity = models.OneToOneField(
        Identity,
        on_delete=models.PROTECT,
        related_name="node",
        help_text="The identity that holds the node's DID and private key.",
    )
    name = models.CharField(max_length=64, unique=True, help_text="The name of the machine that people see.")
    peer_id = models.CharField(
        "peer ID",
        max_length=128,
        unique=True,
        editable=False,
        help_text="The node's ID in the libp2p network, derived from the public key.",
    )
    cid = models.CharField(
        "CID",
        max_length=128,
        unique=True,
        editable=False,
        help_text="The content identifier of the node's public key record. NuNet DMS uses this as a node ID.",
    )
    public_key = models.BinaryField(
        editable=False, help_text="The node's public key, in libp2p's protobuf encoding."
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the node was registered."
    )
    site = models.CharField(
        max_length=160,
        blank=True,
        db_index=True,
        editable=False,
        help_text="The DID of the other site to which the node belongs. Empty for a node of this site.",
    )

    # Measured by the node's worker.
    hostname = models.CharField(
        "host name",
        max_length=255,
        blank=True,
        editable=False,
        help_text="The host name that the machine's operating system reports.",
    )
    hardware = models.JSONField(
        default=dict,
        blank=True,
        editable=False,
        help_text="The processors, memory, disks and GPUs that the node last detected.",
    )
    executors = models.JSONField(
        default=dict,
        blank=True,
        editable=False,
        help_text="For each executor, such as docker: whether the node can use the executor, and if not, why.",
    )
    firewall = models.JSONField(
        "firewall check",
        default=dict,
        blank=True,
        editable=False,
        help_text="The last test of the firewall for workloads: the state, any failure, and the traffic left open.",
    )
    router_engine = models.CharField(
        max_length=64,
        blank=True,
        editable=False,
        help_text=(
            "A hash that identifies the container engine on which the node runs the routers of private "
            "networks. Empty if the node cannot join private networks."
        ),
    )
    release = models.CharField(
        max_length=64,
        blank=True,
        editable=False,
        help_text="The dmsweb release that the node runs. All nodes of a site must run the same release.",
    )
    last_seen_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="When the node's worker process last reported to be alive.",
    )
    left_at = models.DateTimeField(
        "shut down at",
        null=True,
        blank=True,
        editable=False,
        help_text="When the node's worker announced a shutdown. Emptied when the node is back.",
    )
    removed_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="When an operator removed the node from the site. Emptied if the node comes back.",
    )
    lost_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="When the site noticed that the node had stopped responding. Emptied when the node is back.",
    )

    # Set by the operator.
    location = models.JSONField(
        default=dict,
        blank=True,
        help_text="The continent, country and city of the machine, as set by the operator.",
    )
    observed_location = models.JSONField(
        db_column="observed",
        default=dict,
        blank=True,
        editable=False,
        help_text=(
            "The location that was looked up from the node's public IP address. Used if the operator has "
            "set no location."
        ),
    )
    price = models.JSONField(
        "hourly price",
        default=dict,
        blank=True,
        help_text="The node's price for one hour: a decimal amount as text, and a currency.",
    )
    preferences = models.JSONField(
        default=dict,
        blank=True,
        editable=False,
        help_text="The owner's rules about which work the node accepts, and when.",
    )
    firewall_waived_by = models.CharField(
        max_length=160,
        blank=True,
        editable=False,
        help_text="The person who allowed workloads to run on the node while the firewall does not work.",
    )
    draining_at = models.DateTimeField(
        "draining since",
        null=True,
        blank=True,
        editable=False,
        help_text="Since when the node accepts no new work. Empty unless the node is being drained.",
    )
    drained_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="When the last workload left the draining node."
    )
    drain_reason = models.CharField(
        max_length=200, blank=True, editable=False, help_text="Why the operator drains the node."
    )
    drain_moves_services = models.BooleanField(
        db_column="vacating",
        default=False,
        editable=False,
        help_text="Whether the drain moves running services to other nodes, instead of waiting for them to end.",
    )
    drain_deadline = models.DateTimeField(
        db_column="vacate_by",
        null=True,
        blank=True,
        editable=False,
        help_text="When the drain stops the workloads that are still on the node. Empty: no deadline.",
    )

    objects = OwnNodes()  # type: ignore[misc]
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

    node = models.ForeignKey(
        Node, on_delete=models.CASCADE, related_name="benchmarks", help_text="The node that is measured."
    )
    status = models.CharField(
        max_length=10,
        choices=Status.choices,
        default=Status.WANTED,
        help_text="Whether the benchmark waits for a worker (wanted), is running, is done or has failed.",
    )
    asked_by = models.CharField(
        "requested by",
        max_length=255,
        blank=True,
        help_text="The DID of the person who requested the benchmark. Empty for an automatic run.",
    )
    forced = models.BooleanField(
        default=False, help_text="Whether the benchmark runs even while the node has running workloads."
    )
    reason = models.CharField(
        max_length=200, blank=True, help_text="Why the benchmark was requested, or why the benchmark failed."
    )
    version = models.PositiveIntegerField(
        "method version",
        default=0,
        help_text="The version of the measuring method that produced the results.",
    )
    hardware = models.CharField(
        "hardware fingerprint",
        max_length=64,
        blank=True,
        help_text="A hash of the hardware that was measured, which shows when the results are out of date.",
    )
    results = models.JSONField(
        default=dict,
        blank=True,
        help_text="The measured figures by name, each with a value, a unit and a method.",
    )
    asked_at = models.DateTimeField(
        "requested at", default=timezone.now, help_text="When the benchmark was requested."
    )
    started_at = models.DateTimeField(null=True, blank=True, help_text="When the benchmark started.")
    ended_at = models.DateTimeField(null=True, blank=True, help_text="When the benchmark finished or failed.")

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

    node = models.OneToOneField(
        Node,
        on_delete=models.CASCADE,
        related_name="onboarding",
        help_text="The node that offers the resources.",
    )
    cpu_centicores = models.BigIntegerField(
        "CPU", help_text="The processor capacity that the node offers, in hundredths of a core."
    )
    ram_bytes = models.BigIntegerField("memory", help_text="The memory that the node offers, in bytes.")
    disk_bytes = models.BigIntegerField("disk", help_text="The disk space that the node offers, in bytes.")
    gpus = models.JSONField("GPUs", default=list, blank=True, help_text="The GPUs that the node offers.")
    no_gpu = models.BooleanField(
        "no GPU", default=False, help_text="Whether the operator chose to offer none of the machine's GPUs."
    )
    provisional = models.BooleanField(
        default=False,
        help_text="Whether the demo made this offer. The next onboarding then starts from the defaults.",
    )
    gpu_faults = models.JSONField(
        "GPU faults",
        default=dict,
        blank=True,
        editable=False,
        help_text="For each GPU that is out of use because of a fault: the reason.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the node was onboarded."
    )
    updated_at = models.DateTimeField(auto_now=True, help_text="When the offer was last changed.")
    generation = models.BigIntegerField(
        default=0,
        editable=False,
        help_text=(
            "A counter that each new reservation increases. On databases without row locks, this write "
            "serializes reservations."
        ),
    )
    over_ram_bytes = models.BigIntegerField(
        "memory beyond reservations",
        default=0,
        editable=False,
        help_text=(
            "The memory in bytes that workloads now use beyond their reservations. New work may still "
            "reserve this memory."
        ),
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

    node = models.ForeignKey(
        Node,
        on_delete=models.PROTECT,
        related_name="reservations",
        help_text="The node whose resources are reserved.",
    )
    owner = models.ForeignKey(
        Identity,
        on_delete=models.PROTECT,
        related_name="reservations",
        help_text="The person or site for whom the resources are reserved.",
    )
    deployment_id = models.CharField(
        "deployment ID",
        max_length=64,
        db_index=True,
        help_text="The ID of the deployment to which the allocation belongs.",
    )
    allocation_id = models.CharField(
        "allocation ID",
        max_length=255,
        unique=True,
        help_text="The ID of the allocation for which the resources are reserved.",
    )
    state = models.CharField(
        max_length=10,
        choices=State.choices,
        default=State.COMMITTED,
        help_text=(
            "committed: reserved for an allocation that has not started yet. allocated: in use by a started "
            "allocation."
        ),
    )
    cpu_centicores = models.BigIntegerField(
        "CPU", help_text="The reserved processor capacity, in hundredths of a core."
    )
    ram_bytes = models.BigIntegerField("memory", help_text="The reserved memory, in bytes.")
    disk_bytes = models.BigIntegerField("disk", help_text="The reserved disk space, in bytes.")
    gpus = models.JSONField(
        "GPUs",
        default=list,
        blank=True,
        help_text="The reserved GPUs, each with the reserved amount of video memory.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the resources were reserved."
    )
    expires_at = models.DateTimeField(
        null=True,
        blank=True,
        help_text="When the reservation is released if the allocation has not started. Empty after the start.",
    )
    predecessors = models.JSONField(
        default=list,
        blank=True,
        help_text=(
            "The IDs of the deployments that are being replaced, and whose capacity this reservation takes "
            "over."
        ),
    )
    lenders = models.JSONField(
        "replaced reservations",
        default=list,
        blank=True,
        help_text=(
            "The allocation IDs of the same deployment's older reservations whose capacity this reservation "
            "takes over."
        ),
    )

    def __str__(self) -> str:
        return f"{self.state} for {self.allocation_id}"


class PortReservation(models.Model):
    """A port of a node that is reserved for one allocation.

    Only one allocation holds a port at a time. Rows with `is_waiting` set are successors that wait for its release.
    """

    node = models.ForeignKey(
        Node,
        on_delete=models.PROTECT,
        related_name="ports",
        help_text="The node on which the port is reserved.",
    )
    port = models.PositiveIntegerField(help_text="The number of the port on the node.")
    allocation_id = models.CharField(
        "allocation ID",
        max_length=255,
        db_index=True,
        help_text="The ID of the allocation for which the port is reserved.",
    )
    is_waiting = models.BooleanField(
        "waiting",
        db_column="heir",
        default=False,
        help_text="Whether the allocation waits for the current holder to release this port.",
    )
    created_at = models.DateTimeField(
        "reserved at", default=timezone.now, editable=False, help_text="When the port was reserved."
    )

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

    node = models.ForeignKey(
        Node,
        on_delete=models.CASCADE,
        related_name="kept_containers",
        help_text="The node on which the stopped container is kept.",
    )
    owner = models.ForeignKey(
        Identity,
        on_delete=models.PROTECT,
        related_name="kept_containers",
        help_text="The person or site whose allocation ran in the container.",
    )
    deployment_id = models.CharField(
        "deployment ID",
        max_length=64,
        db_index=True,
        help_text="The ID of the deployment to which the allocation belongs.",
    )
    allocation_id = models.CharField(
        "allocation ID", max_length=255, help_text="The ID of the allocation that ran in the container."
    )
    executor = models.CharField(
        max_length=16, help_text="The executor that created the container, such as docker."
    )
    size_bytes = models.BigIntegerField(
        "size", help_text="The size in bytes of the files that the container has written outside volumes."
    )
    measured_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the size was last measured."
    )

    class Meta:
        constraints = [models.UniqueConstraint(fields=["allocation_id", "node"], name="container_kept_once")]

    def __str__(self) -> str:
        return f"container of {self.allocation_id}"


class GuestOutput(models.Model):
    """The size of the results and logs that a deployment of another site has stored on a node."""

    node = models.ForeignKey(
        Node,
        on_delete=models.CASCADE,
        related_name="guest_outputs",
        help_text="The node that stores the results and logs.",
    )
    owner = models.ForeignKey(
        Identity,
        on_delete=models.PROTECT,
        related_name="guest_outputs",
        help_text="The other site whose deployment produced the results and logs.",
    )
    deployment_id = models.CharField(
        "deployment ID",
        max_length=64,
        help_text="The ID of the deployment that produced the results and logs.",
    )
    results_bytes = models.BigIntegerField(
        "size of results", help_text="The size of the stored results, in bytes."
    )
    log_bytes = models.BigIntegerField("size of logs", help_text="The size of the stored logs, in bytes.")

    class Meta:
        constraints = [models.UniqueConstraint(fields=["node", "deployment_id"], name="guest_output_once")]

    def __str__(self) -> str:
        return f"output of {self.deployment_id}"


class UsageSample(models.Model):
    """The resource usage of the whole machine at one moment."""

    node = models.ForeignKey(
        Node, on_delete=models.CASCADE, related_name="samples", help_text="The node that was measured."
    )
    at = models.DateTimeField("time", default=timezone.now, help_text="When the sample was taken.")
    cpu_percent = models.FloatField(
        "CPU load", help_text="The load of all cores together, from 0 to 100 percent."
    )
    ram_used_bytes = models.BigIntegerField(
        "memory used", help_text="The memory in use on the whole machine, in bytes."
    )
    disk_used_bytes = models.BigIntegerField(
        "disk used", help_text="The space in use on the machine's disk, in bytes."
    )
    gpus = models.JSONField(
        "GPUs", default=list, blank=True, help_text="The load and the memory use of each GPU."
    )

    class Meta:
        # The newest samples of one node: the usage charts.
        indexes = [models.Index(fields=["node", "-at"], name="sample_newest")]

    def __str__(self) -> str:
        return f"{self.node} at {self.at}"


class ForeignContainer(models.Model):
    """A container on a node's engine that the node did not start. The site lists it but never changes it."""

    node = models.ForeignKey(
        Node,
        on_delete=models.CASCADE,
        related_name="foreign_containers",
        help_text="The node on whose container engine the container was found.",
    )
    executor = models.CharField(
        max_length=16, help_text="The executor whose container engine has the container, such as docker."
    )
    container_id = models.CharField(
        "container ID", max_length=128, help_text="The container engine's ID of the container."
    )
    name = models.CharField(max_length=255, help_text="The name of the container.")
    image = models.CharField(
        max_length=512, blank=True, help_text="The image from which the container was created."
    )
    state = models.CharField(
        max_length=32, help_text="The state that the container engine reports, such as running or exited."
    )
    since = models.DateTimeField(
        null=True, blank=True, help_text="Since when the container is in this state, if known."
    )
    other_node = models.BooleanField(
        "started by another node",
        default=False,
        help_text="Whether another dmsweb node that shares the container engine started the container.",
    )
    cpu_limit_centicores = models.BigIntegerField(
        "CPU limit",
        null=True,
        blank=True,
        help_text="The container's processor limit, in hundredths of a core. Empty: no limit.",
    )
    ram_limit_bytes = models.BigIntegerField(
        "memory limit",
        null=True,
        blank=True,
        help_text="The container's memory limit, in bytes. Empty: no limit.",
    )
    cpu_percent = models.FloatField(
        "CPU load",
        null=True,
        blank=True,
        help_text="The container's processor use since the previous sample. 100 means one full core.",
    )
    ram_used_bytes = models.BigIntegerField(
        "memory used", null=True, blank=True, help_text="The memory that the container uses, in bytes."
    )
    seen_at = models.DateTimeField(
        "last seen at",
        default=timezone.now,
        help_text="When the node last found the container on the engine.",
    )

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

    node = models.ForeignKey(
        Node,
        on_delete=models.CASCADE,
        related_name="events",
        help_text="The node on whose timeline the event appears.",
    )
    at = models.DateTimeField("time", default=timezone.now, help_text="When the event happened.")
    actor = models.CharField(
        max_length=160,
        blank=True,
        help_text="The DID of the person or site that caused the event. Empty for an event that the node caused.",
    )
    kind = models.CharField(
        max_length=40, help_text="The category of the event, by which timelines are filtered."
    )
    data = models.JSONField(
        default=dict, blank=True, help_text="Further details of the event, which depend on the kind."
    )

    class Meta:
        indexes = [models.Index(fields=["node", "-at"], name="node_event_newest")]


class LoggerSettings(Recorded):
    """The log level and log export settings of a node.

    Without this row, the environment sets the level and no logs are exported.
    """

    not_recorded = ("updated_at",)

    node = models.OneToOneField(
        Node,
        on_delete=models.CASCADE,
        related_name="logger",
        help_text="The node to which the settings apply.",
    )
    level = models.CharField(
        "log level",
        max_length=8,
        default="info",
        choices=[(level, level) for level in LEVELS],
        help_text="The lowest severity that the node logs, such as debug, info or error.",
    )
    interval_s = models.PositiveIntegerField(
        "export interval", default=5, help_text="The time between two exports of log lines, in seconds."
    )
    url = models.CharField(
        "Elasticsearch URL",
        max_length=500,
        blank=True,
        help_text="The URL of the Elasticsearch index to which log lines are exported.",
    )
    elastic_enabled = models.BooleanField(
        "export to Elasticsearch", default=False, help_text="Whether log lines are exported to Elasticsearch."
    )
    apm_url = models.CharField(
        "OTLP URL",
        max_length=500,
        blank=True,
        help_text=(
            "The URL of the OpenTelemetry collector (OTLP over HTTP) to which traces and log lines are "
            "exported."
        ),
    )
    apm_lines_only = models.BooleanField(
        "OTLP without traces",
        default=False,
        editable=False,
        help_text="Whether the collector gets only log lines, because a release without traces stored the URL.",
    )
    sealed_api_key = models.BinaryField(
        "encrypted API key",
        null=True,
        blank=True,
        editable=False,
        help_text="The API key for the export, encrypted with the site's key.",
    )
    version = models.PositiveIntegerField(
        default=1,
        editable=False,
        help_text="A counter that increases with each change, so that processes notice new settings.",
    )
    updated_at = models.DateTimeField(auto_now=True, help_text="When the settings were last changed.")

    class Meta:
        verbose_name_plural = "logger settings"

    def __str__(self) -> str:
        return f"logging of {self.node}"


class SeenNonce(models.Model):
    """The nonce of an accepted message, kept to refuse a replay. On SQLite, this table has a database of its own."""

    database: ClassVar[str] = "nonces"

    key = models.CharField(
        max_length=255, primary_key=True, help_text="The hash of the sender's key and the message's nonce."
    )
    expires_ns = models.BigIntegerField(
        "expiry time",
        db_index=True,
        help_text="When the message expires and the row can be deleted, in nanoseconds since 1970.",
    )

    def __str__(self) -> str:
        return self.key
