"""Tasks that measure this machine, on the node's own queue."""

from celery import shared_task
from django.utils import timezone

from node.profile import services
from node.selectors import local_node
from workers.runtime.task_locks import run_exclusively


@shared_task(name=services.MEASURE)
def run_benchmark(pk: int) -> None:
    """Run one requested benchmark."""
    services.measure(pk)


@shared_task(name="workers.tasks.benchmark.sweep")
@run_exclusively
def run_due_benchmark() -> None:
    """Run a benchmark whose wake-up was lost, or that is due because the hardware has changed."""
    node = local_node()
    due = services.sweep_benchmarks(node, timezone.now())
    if due is not None:
        services.measure(due.pk)
