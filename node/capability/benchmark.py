"""Benchmark runs as rows. A worker carries them out; a sweep finds those whose wake-up was lost."""

from __future__ import annotations

from datetime import datetime, timedelta

from django.db import IntegrityError, transaction
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.capability.rules.benchmark import VERSION, hardware_hash
from node.machine.services.hardware import node_event, probe
from node.models import BenchmarkRun, Node, Reservation
from node.pages.live import changed
from node.wake import node_queue, wake
from node.workers.stopping import Interrupted

MEASURE = "workers.tasks.benchmark.measure"
Status = BenchmarkRun.Status
OPEN = (Status.WANTED, Status.RUNNING)


def newest(node: Node) -> BenchmarkRun | None:
    """Return the newest benchmark, finished or not."""
    return BenchmarkRun.objects.filter(node=node).order_by("-asked_at", "-pk").first()


def newest_done(node: Node) -> BenchmarkRun | None:
    """Return the newest finished benchmark."""
    return BenchmarkRun.objects.filter(node=node, status=Status.DONE).order_by("-asked_at", "-pk").first()


def is_current(row: BenchmarkRun, node: Node) -> bool:
    """Say whether the figures match the present hardware and the present method."""
    return (
        row.status == Status.DONE and row.version == VERSION and row.hardware == hardware_hash(node.hardware)
    )


def ask(node: Node, *, by: str = "", force: bool = False, reason: str = "") -> BenchmarkRun:
    """Request a benchmark, or return the one that is open already. Raise Refusal while work runs, unless `force`."""
    busy = Reservation.objects.filter(node=node).count()
    if busy and not force:
        raise Refusal(
            "busy",
            f"{busy} allocations run or start here: a benchmark would disturb them, and they would distort its figures",
            status=409,
            hint=f"wait until they have ended, or set Force ({DMS} benchmark --force)",
        )
    try:
        with transaction.atomic():
            row = BenchmarkRun.objects.create(node=node, asked_by=by, forced=force, reason=reason[:200])
            wake(MEASURE, row.pk, queue=node_queue(node.pk))
            changed(f"node.{node.pk}")
    except IntegrityError:
        return BenchmarkRun.objects.get(node=node, status__in=OPEN)
    return row


def measure(pk: int) -> bool:
    """Run a requested benchmark, which takes up to `benchmark_budget_s`. Return False when it has begun already."""
    now = timezone.now()
    if not BenchmarkRun.objects.filter(pk=pk, status=Status.WANTED).update(
        status=Status.RUNNING, started_at=now
    ):
        return False
    row = BenchmarkRun.objects.select_related("node").get(pk=pk)
    if Reservation.objects.filter(node=row.node).exists() and not row.forced:
        return _end(row, Status.FAILED, "work started on this machine in the meantime")
    try:
        row.results = probe().benchmark(NUMBERS.benchmark_budget_s)
    except Interrupted:
        _running(row).update(status=Status.WANTED, started_at=None)
        raise
    except Exception as error:  # noqa: BLE001 - whatever goes wrong, the row must say so
        return _end(row, Status.FAILED, f"measuring failed: {error}")
    row.version, row.hardware = VERSION, hardware_hash(row.node.hardware)
    return _end(row, Status.DONE, row.reason)


def _running(row: BenchmarkRun) -> QuerySet[BenchmarkRun]:
    """Return the row while this run of it goes on. The time of its start is the token of the claim."""
    return BenchmarkRun.objects.filter(pk=row.pk, status=Status.RUNNING, started_at=row.started_at)


def _end(row: BenchmarkRun, status: BenchmarkRun.Status, reason: str) -> bool:
    with transaction.atomic():
        if not _running(row).update(status=status):
            return False
        row.status, row.reason, row.ended_at = status, reason[:200], timezone.now()
        row.save()
        text = "benchmark done" if status == Status.DONE else f"no benchmark: {reason}"
        node_event(row.node, "benchmark", text, actor=row.asked_by)
    return True


def sweep(node: Node, now: datetime) -> BenchmarkRun | None:
    """Return the benchmark to run now, if there is one. Fail those whose worker ended; request one after a change of
    the hardware."""
    lost = now - timedelta(seconds=NUMBERS.benchmark_lost_s)
    for row in BenchmarkRun.objects.filter(node=node, status=Status.RUNNING, started_at__lt=lost):
        _end(row, Status.FAILED, "the worker ended during the benchmark")
    waiting = BenchmarkRun.objects.filter(node=node, status=Status.WANTED).first()
    if waiting is not None:
        return waiting
    done = newest_done(node)
    if (
        done is None
        or not node.hardware
        or is_current(done, node)
        or Reservation.objects.filter(node=node).exists()
    ):
        return None
    last = newest(node)
    if last is not None and last.pk != done.pk and last.hardware == hardware_hash(node.hardware):
        return None
    return ask(node, reason="the hardware or the method of the benchmark has changed")
