"""The ties between an array and the deployments of its tasks."""

from __future__ import annotations

from django.db.models import Q, Value
from django.db.models.functions import Concat

from capabilities.rules.refusal import Refusal
from deployments.models import OF_ARRAY, Array, Deployment
from node.wake import enqueue_on_commit

FEED = "workers.tasks.orchestrate.feed"


def series_wake(series: str) -> None:
    """Wake the array with this mark. Other marks need nobody."""
    if series.startswith(OF_ARRAY):
        enqueue_on_commit(FEED, series.removeprefix(OF_ARRAY), queue="orchestrator")


def kept_by_arrays() -> Q:
    """Return the filter for the deployments that are deleted only with their array."""
    return Q(series__in=Array.objects.values(mark=Concat(Value(OF_ARRAY), "pk")))


def refuse_array_task(deployment: Deployment, hint: str) -> None:
    """Raise Refusal for the try of a task: its log and its results are those of its index."""
    if deployment.is_array_task and Deployment.objects.filter(kept_by_arrays(), pk=deployment.pk).exists():
        array = deployment.series.removeprefix(OF_ARRAY)[:8]
        raise Refusal(
            "task_of_array", f"{deployment.name} is a task of the array {array}", status=409, hint=hint
        )
