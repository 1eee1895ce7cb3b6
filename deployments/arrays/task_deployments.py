"""The ties between an array and the deployments of its tasks."""

from django.db.models import Q, Value
from django.db.models.functions import Concat

from capabilities.rules.refusal import Refusal
from deployments.models import ARRAY_SERIES_PREFIX, Array, Deployment
from node.wake import enqueue_on_commit

FEED_TASK = "workers.tasks.orchestrate.feed"


def wake_array(series: str) -> None:
    """Wake the array with this mark. Other marks need nobody."""
    if series.startswith(ARRAY_SERIES_PREFIX):
        enqueue_on_commit(FEED_TASK, series.removeprefix(ARRAY_SERIES_PREFIX), queue="orchestrator")


def build_array_task_filter() -> Q:
    """Return the filter for the deployments that are deleted only with their array."""
    return Q(series__in=Array.objects.values(mark=Concat(Value(ARRAY_SERIES_PREFIX), "pk")))


def require_not_array_task(deployment: Deployment, hint: str) -> None:
    """Raise Refusal for the try of a task: its log and its results are those of its index."""
    if (
        deployment.is_array_task
        and Deployment.objects.filter(build_array_task_filter(), pk=deployment.pk).exists()
    ):
        array = deployment.series.removeprefix(ARRAY_SERIES_PREFIX)[:8]
        raise Refusal(
            "task_of_array", f"{deployment.name} is a task of the array {array}", status=409, hint=hint
        )
