"""The trace that follows a deployment.

A deployment's row names the span in which it was created: the submission or, on a provider, the orchestrator's commit.
Work for the deployment continues that trace, whether a wake-up, a sweep, an event or another request has caused it.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import partial, wraps

from django.db.models import Model, QuerySet
from django.db.models.signals import post_save
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.models import Allocation, Deployment
from node.logger.rules.context import FOLLOWERS, bind_log_ids
from node.logger.rules.spans import TRACES, set_span_attributes


@contextmanager
def trace_deployment(name: str, key: object, model: type[Model] = Deployment) -> Iterator[None]:
    """Make the block a span in the trace of a deployment, if anything comes of it.

    `key` is that of the deployment, or of a row of `model` that has a `deployment`.
    """
    row = None
    if TRACES.is_enabled:
        prefix = "" if model is Deployment else "deployment__"
        rows: QuerySet[Model] = QuerySet(model)
        row = rows.filter(pk=key).values_list(f"{prefix}pk", f"{prefix}trace", f"{prefix}created_at").first()
    if row is None:
        yield
        return
    deployment_id, trace, created_at = row
    if timezone.now() - created_at > timedelta(seconds=NUMBERS.trace_follow_s):
        trace = ""
    set_span_attributes(within=trace, deployment=deployment_id)
    with bind_log_ids(deployment=deployment_id), TRACES.span(name, within=trace, quiet=True):
        yield


def trace_deployment_task[Result, Key](
    model: type[Model], *, span: str
) -> Callable[[Callable[[Key], Result]], Callable[[Key], Result]]:
    """Run a task as the span `span` of a deployment's trace. Its argument is the key of a row of `model`."""

    def decorate(work: Callable[[Key], Result]) -> Callable[[Key], Result]:
        @wraps(work)
        def inside(key: Key) -> Result:
            with trace_deployment(span, key, model):
                return work(key)

        return inside

    return decorate


def _label_new_deployment(instance: Deployment, created: bool, **_: object) -> None:
    if created:
        set_span_attributes(deployment=instance.pk)


def register_tracing() -> None:
    """Have `about` continue the traces of deployments, and name a new deployment in the span that creates it."""
    FOLLOWERS.update(deployment=trace_deployment, allocation=partial(trace_deployment, model=Allocation))
    post_save.connect(_label_new_deployment, Deployment, dispatch_uid="deployments.monitoring.tracing")
