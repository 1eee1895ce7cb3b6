"""Queries for work that waits for other work."""

from django.db.models import Q, QuerySet
from django.db.models.functions import Coalesce

from deployments.models import EXPECTED_TO_RUN, Array, Deployment, Wait
from deployments.rules.states import PREPARING, ArrayState, Desired

ChainedWork = Deployment | Array


def list_open_waits() -> QuerySet[Wait]:
    """Return the waits, met or not, of the deployments and arrays that still wait."""
    return Wait.objects.filter(
        Q(deployment__awaits=True, deployment__status=PREPARING, deployment__desired=Desired.RUN)
        | Q(array__awaits=True, array__state=ArrayState.RUNNING, array__stopping=False)
    )


def list_waits_by_waiter(key: str) -> QuerySet[Wait]:
    """Return the waits of the deployment or array with this id; none if it no longer waits."""
    return list_open_waits().filter(Q(deployment=key) | Q(array=key))


def find_chained_work(key: str) -> ChainedWork | None:
    """Return the deployment or the array with this id."""
    deployments, arrays = (model.objects.select_related("owner", "team") for model in (Deployment, Array))
    return deployments.filter(pk=key).first() or arrays.filter(pk=key).first()


def list_due_waiters() -> set[str]:
    """Return the ids of those that wait for something that has ended, or only for room in their quota."""
    waits = list_open_waits().annotate(waiter=Coalesce("deployment", "array"))
    unmet = waits.filter(met=False)
    ended = unmet.exclude(after__in=Deployment.objects.filter(EXPECTED_TO_RUN).values("pk")).exclude(
        after__in=Array.objects.filter(state=ArrayState.RUNNING).values("pk")
    )
    due = Q(pk__in=ended.values("pk")) | ~Q(waiter__in=unmet.values("waiter"))
    return set(waits.filter(due).values_list("waiter", flat=True))
