"""Prometheus metrics of deployments, allocations, and the room on the site's machines."""

from collections.abc import Iterator
from datetime import timedelta

from django.db.models import Count, Model, QuerySet
from django.utils import timezone
from prometheus_client.core import GaugeMetricFamily, Metric

from deployments.machines.pool import list_own_machines
from deployments.models import Allocation, AllocationAttempt, Deployment
from node.models import Node

RECENT = timedelta(hours=1)


def collect_deployment_metrics(node: Node) -> Iterator[Metric]:
    """Yield the numbers of deployments and allocations by status, the queue's length, and recent ends by cause."""
    yield _build_count_gauge(
        "dms_deployments", "Deployments by status.", "status", Deployment.objects.filter(orchestrator=node)
    )
    yield _build_count_gauge(
        "dms_allocations",
        "Allocations by status.",
        "status",
        Allocation.objects.filter(node__site="", current=True),
    )
    running = Allocation.objects.filter(node__site="", status=Allocation.Status.RUNNING).exclude(health="")
    yield _build_count_gauge(
        "dms_allocations_health", "Running allocations with health checks, by health.", "health", running
    )
    queue = GaugeMetricFamily("dms_queue_length", "Deployments that wait in the queue.")
    queue.add_metric([], Deployment.objects.filter(orchestrator=node, queued_at__isnull=False).count())
    yield queue
    ended = AllocationAttempt.objects.filter(allocation__node__site="", ended_at__gt=timezone.now() - RECENT)
    yield _build_count_gauge(
        "dms_attempts_ended_last_hour", "Attempts that ended within an hour, by cause.", "cause", ended
    )
    yield from _collect_machine_metrics()


def _collect_machine_metrics() -> Iterator[Metric]:
    labels = ["node", "state"]
    state = GaugeMetricFamily("dms_machine_state", "1 for the present state of each machine.", labels=labels)
    cores = GaugeMetricFamily("dms_machine_cores", "Cores of each machine.", labels=labels)
    memory = GaugeMetricFamily("dms_machine_memory_bytes", "Memory of each machine.", labels=labels)
    gpus = GaugeMetricFamily("dms_machine_gpus", "GPUs of each machine.", labels=labels)
    for machine in list_own_machines(Node.objects.all()):
        onboarded, free = [machine.name, "onboarded"], [machine.name, "free"]
        state.add_metric([machine.name, machine.state], 1)
        cores.add_metric(onboarded, (machine.centicores or 0) / 100)
        cores.add_metric(free, (machine.centicores_free or 0) / 100)
        memory.add_metric(onboarded, machine.memory_bytes or 0)
        memory.add_metric(free, machine.memory_free_bytes or 0)
        gpus.add_metric(onboarded, sum(kind.offered for kind in machine.gpus))
        gpus.add_metric(free, machine.gpus_free)
    yield from (state, cores, memory, gpus)


def _build_count_gauge(name: str, text: str, field: str, rows: QuerySet[Model]) -> Metric:
    metric = GaugeMetricFamily(name, text, labels=[field])
    for value, count in rows.order_by().values_list(field).annotate(Count("pk")):
        metric.add_metric([str(value)], count)
    return metric
