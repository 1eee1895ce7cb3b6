"""Benchmark runs as rows. A worker carries them out; a sweep finds those whose wake-up was lost."""

from datetime import datetime, timedelta

from django.db import IntegrityError, transaction
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from node.machines.services.hardware import record_node_event, require_machine_probe
from node.models import BenchmarkRun, Node, Reservation
from node.pages.live import publish_live_update
from node.profile.rules.benchmark import VERSION, compute_hardware_hash
from node.statements.resources import (
    BenchmarkDisturbed,
    BenchmarkDone,
    BenchmarkFailed,
    BenchmarkInterrupted,
    BenchmarkRaised,
)
from node.wake import enqueue_on_commit, format_node_queue
from node.workers.stopping import Interrupted

REASON_MAX = 200
MEASURE = "workers.tasks.benchmark.measure"
Status = BenchmarkRun.Status
OPEN = (Status.WANTED, Status.RUNNING)


def find_latest_benchmark(node: Node) -> BenchmarkRun | None:
    """Return the newest benchmark, finished or not."""
    return BenchmarkRun.objects.filter(node=node).order_by("-asked_at", "-pk").first()


def find_latest_finished_benchmark(node: Node) -> BenchmarkRun | None:
    """Return the newest finished benchmark."""
    return BenchmarkRun.objects.filter(node=node, status=Status.DONE).order_by("-asked_at", "-pk").first()


def is_benchmark_current(row: BenchmarkRun, node: Node) -> bool:
    """Say whether the figures match the present hardware and the present method."""
    return (
        row.status == Status.DONE
        and row.version == VERSION
        and row.hardware == compute_hardware_hash(node.hardware)
    )


def request_benchmark(node: Node, *, by: str = "", force: bool = False, reason: str = "") -> BenchmarkRun:
    """Request a benchmark, or return the one that is open already. Raise Refusal while work runs, unless `force`."""
    busy = Reservation.objects.filter(node=node).count()
    if busy and not force:
        raise Refusal(
            "busy",
            f"{busy} services run or start here: a benchmark would disturb them, and they would distort its figures",
            status=409,
            hint=f"wait until they have ended, or set Force ({DMS} machines benchmark --force)",
        )
    try:
        with transaction.atomic():
            row = BenchmarkRun.objects.create(
                node=node, asked_by=by, forced=force, reason=reason[:REASON_MAX]
            )
            enqueue_on_commit(MEASURE, row.pk, queue=format_node_queue(node.pk))
            publish_live_update(f"node.{node.pk}")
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
        return _finish_run(row, failure=BenchmarkDisturbed())
    try:
        row.results = require_machine_probe().benchmark(NUMBERS.benchmark_budget_s)
    except Interrupted:
        _filter_claimed_run(row).update(status=Status.WANTED, started_at=None)
        raise
    except Exception as error:  # noqa: BLE001 - whatever goes wrong, the row must say so
        return _finish_run(row, failure=BenchmarkRaised(str(error)[:REASON_MAX]))
    row.version, row.hardware = VERSION, compute_hardware_hash(row.node.hardware)
    return _finish_run(row)


def _filter_claimed_run(row: BenchmarkRun) -> QuerySet[BenchmarkRun]:
    """Return the row while this run of it goes on. The time of its start is the token of the claim."""
    return BenchmarkRun.objects.filter(pk=row.pk, status=Status.RUNNING, started_at=row.started_at)


def _finish_run(row: BenchmarkRun, *, failure: Statement | None = None) -> bool:
    status, reason = (Status.FAILED, failure.describe()) if failure else (Status.DONE, row.reason)
    with transaction.atomic():
        if not _filter_claimed_run(row).update(status=status):
            return False
        row.status, row.reason, row.ended_at = status, reason[:REASON_MAX], timezone.now()
        row.save()
        event = BenchmarkFailed(failure) if failure else BenchmarkDone()
        record_node_event(row.node, "benchmark", event, actor=row.asked_by)
    return True


def sweep_benchmarks(node: Node, now: datetime) -> BenchmarkRun | None:
    """Return the benchmark to run now, if there is one. Fail those whose worker ended; request one after a change of
    the hardware."""
    lost = now - timedelta(seconds=NUMBERS.benchmark_lost_s)
    for row in BenchmarkRun.objects.filter(node=node, status=Status.RUNNING, started_at__lt=lost):
        _finish_run(row, failure=BenchmarkInterrupted())
    waiting = BenchmarkRun.objects.filter(node=node, status=Status.WANTED).first()
    if waiting is not None:
        return waiting
    done = find_latest_finished_benchmark(node)
    if (
        done is None
        or not node.hardware
        or is_benchmark_current(done, node)
        or Reservation.objects.filter(node=node).exists()
    ):
        return None
    last = find_latest_benchmark(node)
    if last is not None and last.pk != done.pk and last.hardware == compute_hardware_hash(node.hardware):
        return None
    return request_benchmark(node, reason="the hardware or the method of the benchmark has changed")
