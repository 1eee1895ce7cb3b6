"""Prometheus metrics of the site: the counters of all processes, and gauges read from the rows.

The site's processes share their counters through files (`node.status.counters`). Labels come from what the code
declares (behaviors, tasks, statuses) and from the site's machines, so their number is bounded.
"""

import os
from collections.abc import Callable, Iterable, Iterator

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import GaugeMetricFamily, InfoMetricFamily, Metric
from prometheus_client.multiprocess import MultiProcessCollector
from prometheus_client.registry import REGISTRY as COUNTED
from prometheus_client.registry import Collector

from node.logger.rules.sender import QUEUE
from node.machines.rules.hardware import GpuUse
from node.machines.rules.ledger import STORED
from node.machines.services.gpus import read_gpu_states
from node.machines.services.ledger import ledger
from node.models import Node
from node.selectors import find_latest_usage_sample, get_site_node
from node.workers.selectors import measure_periodic_delay_s

# Other packages add their metrics of the site and its first node here.
SOURCES: list[Callable[[Node], Iterable[Metric]]] = []


class DatabaseCollector(Collector):
    """The present values in the rows, read with a fixed number of queries."""

    def collect(self) -> Iterator[Metric]:
        """Yield the gauges of the local node."""
        node = get_site_node()
        yield InfoMetricFamily("dms_node", "This node.", {"did": node.identity.did, "name": node.name})
        yield GaugeMetricFamily(
            "dms_late_seconds", "For how long periodic work has been waiting.", measure_periodic_delay_s()
        )
        for source in (collect_machine_metrics, *SOURCES):
            yield from source(node)


def collect_machine_metrics(node: Node) -> Iterator[Metric]:
    """Yield the ledger and the newest sample of the machine."""
    view = ledger(node)
    amounts = {
        "onboarded": view.onboarded,
        "committed": view.committed,
        "allocated": view.allocated,
        "free": view.free,
    }
    cores = GaugeMetricFamily("dms_cores", "Cores in the ledger.", labels=["state"])
    memory = GaugeMetricFamily("dms_memory_bytes", "Memory in the ledger.", labels=["state"])
    disk = GaugeMetricFamily("dms_disk_bytes", "Disk in the ledger.", labels=["state"])
    gpus = GaugeMetricFamily("dms_gpus", "GPUs and portions of GPUs in the ledger.", labels=["state"])
    for state, amount in amounts.items():
        cores.add_metric([state], amount.cpu_centicores / 100)
        memory.add_metric([state], amount.ram_bytes)
        disk.add_metric([state], amount.disk_bytes)
        if state != "free":
            gpus.add_metric([state], len(amount.gpus))
    for state in STORED:
        disk.add_metric([state], getattr(view, state).disk_bytes)
    sample = find_latest_usage_sample(node)
    cards = read_gpu_states(node, map(GpuUse.parse, sample.gpus if sample else ()))
    card_states = GaugeMetricFamily("dms_gpu_state", "1 for the state of each GPU.", labels=["gpu", "state"])
    for card in cards:
        card_states.add_metric([str(card.gpu.index), card.status], 1)
    usable = {card.gpu.identity for card in cards if card.is_usable}
    gpus.add_metric(["free"], sum(gpu.identity in usable for gpu in view.free.gpus))
    yield from (cores, memory, disk, gpus, card_states)
    if sample is not None:
        used = GaugeMetricFamily("dms_used_ratio", "Used part of the whole machine.", labels=["what"])
        used.add_metric(["cpu"], sample.cpu_percent / 100)
        yield used
        amount_used = GaugeMetricFamily("dms_used_bytes", "Used bytes of the whole machine.", labels=["what"])
        amount_used.add_metric(["memory"], sample.ram_used_bytes)
        amount_used.add_metric(["disk"], sample.disk_used_bytes)
        yield amount_used
        busy = GaugeMetricFamily("dms_gpu_busy_ratio", "How busy a GPU is.", labels=["gpu"])
        vram = GaugeMetricFamily("dms_gpu_used_bytes", "GPU memory in use.", labels=["gpu"])
        heat = GaugeMetricFamily("dms_gpu_temperature_celsius", "Temperature of a GPU.", labels=["gpu"])
        power = GaugeMetricFamily("dms_gpu_power_watts", "Power that a GPU takes.", labels=["gpu"])
        for use in map(GpuUse.parse, sample.gpus):
            index = "" if use.gpu.index is None else str(use.gpu.index)
            vram.add_metric([index], use.vram_used_bytes)
            if use.busy_percent is not None:
                busy.add_metric([index], use.busy_percent / 100)
            if use.temperature_celsius is not None:
                heat.add_metric([index], use.temperature_celsius)
            if use.power_watts is not None:
                power.add_metric([index], use.power_watts)
        yield from (busy, vram, heat, power)
        seen = GaugeMetricFamily(
            "dms_sampled_timestamp_seconds", "When the worker last measured the machine."
        )
        seen.add_metric([], sample.at.timestamp())
        yield seen
    dropped = GaugeMetricFamily("dms_log_lines_dropped", "Lines the answering process could not send.")
    dropped.add_metric([], QUEUE.dropped)
    yield dropped


def render_prometheus_metrics() -> str:
    """Return everything in Prometheus' text format."""
    counted = CollectorRegistry()
    if os.environ.get("PROMETHEUS_MULTIPROC_DIR"):
        MultiProcessCollector(counted)  # type: ignore[no-untyped-call]
    else:
        counted = COUNTED
    rows = CollectorRegistry()
    rows.register(DatabaseCollector())
    return (generate_latest(counted) + generate_latest(rows)).decode()
