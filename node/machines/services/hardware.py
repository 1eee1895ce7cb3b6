"""Hardware facts, usage samples, node events and external containers as rows."""

from collections.abc import Iterable
from datetime import datetime
from typing import Any

from django.db import transaction
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from capabilities.rules.snapshot import read_once
from capabilities.rules.statements import Statement
from capabilities.statement_columns import build_event_columns
from node.machines.rules.hardware import HardwareFacts, MachineUsage, UsageDocument
from node.models import ForeignContainer, Node, NodeEvent, UsageSample
from node.notices.alarms import notify_if_disk_full
from node.outside import OUTSIDE, HardwareProbe
from node.pages.live import publish_live_update
from node.selectors import find_latest_usage_sample
from node.statements import HardwareChanged
from node.workers.rules import is_local_node

# The kind of the event that a node's worker writes when it has started.
WORKER_STARTED = "worker"


def require_machine_probe() -> HardwareProbe:
    """Return the probe of this machine. Raise Refusal in a process that has none."""
    if OUTSIDE.probe is None:
        raise Refusal(
            "not_measured",
            "this process cannot measure the machine",
            status=503,
            hint="try again when the site's worker runs",
        )
    return OUTSIDE.probe


def load_hardware_facts(node: Node) -> HardwareFacts:
    """Return the node's hardware as its worker has measured it; before the first measurement, as this process sees
    it."""
    if node.hardware or not is_local_node(node.pk):
        return HardwareFacts.parse(node.hardware)
    return HardwareFacts.parse(require_machine_probe().hardware())


@read_once
def usage_of(node: Node) -> UsageDocument | None:
    """Return the usage of the node's machine: measured now if it is this machine, else the newest sample.

    Return None when this process has no probe, or when nothing was measured there yet.
    """
    if is_local_node(node.pk):
        return OUTSIDE.probe.usage() if OUTSIDE.probe is not None else None
    sample = find_latest_usage_sample(node)
    if sample is None or not node.hardware:
        return None
    facts = HardwareFacts.parse(node.hardware)
    return MachineUsage(
        cpu_percent=sample.cpu_percent,
        cpu_centicores=facts.cpu_centicores,
        ram_bytes=facts.ram_bytes,
        ram_used_bytes=sample.ram_used_bytes,
        disk_bytes=facts.disk_bytes,
        disk_used_bytes=sample.disk_used_bytes,
        disk_free_bytes=max(0, facts.disk_bytes - sample.disk_used_bytes),
        gpus=MachineUsage.parse({"gpus": sample.gpus}).gpus,
    ).document()


def require_machine_usage(node: Node) -> MachineUsage:
    """Return the usage as `usage_of` does. Raise Refusal when it is unknown."""
    if is_local_node(node.pk):
        return MachineUsage.parse(require_machine_probe().usage())
    document = usage_of(node)
    if document is None:
        raise Refusal(
            "not_measured",
            f"the usage of {node.name} has not been measured yet",
            status=503,
            hint="try again when the worker of that machine runs",
        )
    return MachineUsage.parse(document)


def record_hardware_facts(node: Node) -> HardwareFacts:
    """Measure the hardware and store it with the node. A change is a line of the node's timeline."""
    document = require_machine_probe().hardware()
    facts = HardwareFacts.parse(document)
    before, hostname = Node.objects.values_list("hardware", "hostname").get(pk=node.pk)
    if (before, hostname) == (document, facts.hostname[:255]):
        return facts
    with transaction.atomic():
        Node.objects.filter(pk=node.pk).update(hardware=document, hostname=facts.hostname[:255])
        node.hardware, node.hostname = document, facts.hostname[:255]
        if before and HardwareFacts.parse(before).to_resources() != facts.to_resources():
            record_node_event(node, "hardware", HardwareChanged(), before=before, after=document)
    return facts


def record_usage_sample(node: Node) -> UsageSample:
    """Measure the present usage and store it as a sample.

    A sample is not a heartbeat: a node that was lost sends one only after it has removed the work that it no longer
    has (`workers.runtime.heartbeat`).
    """
    usage = MachineUsage.parse(require_machine_probe().usage())
    with transaction.atomic():
        sample = UsageSample.objects.create(
            node=node,
            at=timezone.now(),
            cpu_percent=usage.cpu_percent,
            ram_used_bytes=usage.ram_used_bytes,
            disk_used_bytes=usage.disk_used_bytes,
            gpus=[use.document() for use in usage.gpus],
        )
        publish_live_update(f"node.{node.pk}")
        notify_if_disk_full(node, usage)
    return sample


def record_node_event(node: Node, kind: str, statement: Statement, actor: str = "", **data: Any) -> NodeEvent:
    """Write a line of the node's timeline; `actor` is a DID, empty for the node itself."""
    columns = build_event_columns(statement)
    event = NodeEvent.objects.create(node=node, kind=kind, actor=actor, data=data, **columns)
    publish_live_update(f"node.{node.pk}")
    return event


FIELDS = (
    "name",
    "image",
    "state",
    "since",
    "other_node",
    "cpu_limit_centicores",
    "ram_limit_bytes",
    "cpu_percent",
    "ram_used_bytes",
    "seen_at",
)


def record_external_containers(
    node: Node, executor: str, seen: Iterable[ForeignContainer], now: datetime
) -> int:
    """Store the external containers that are on the engine now, and delete the rows of others. Return how many there
    are."""
    rows = list({row.container_id: row for row in seen}.values())
    for row in rows:
        row.node, row.executor, row.seen_at = node, executor, now
        row.name, row.image, row.state = row.name[:255], row.image[:512], row.state[:32]
    with transaction.atomic():
        ForeignContainer.objects.bulk_create(
            rows,
            update_conflicts=True,
            unique_fields=["node", "executor", "container_id"],
            update_fields=FIELDS,
        )
        stored = ForeignContainer.objects.filter(node=node, executor=executor)
        stored.exclude(container_id__in=[row.container_id for row in rows]).delete()
        publish_live_update(f"node.{node.pk}")
    return len(rows)
