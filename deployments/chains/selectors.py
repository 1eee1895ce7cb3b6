"""Queries for work that waits for other work, and for the predecessors that it names."""

from datetime import datetime

from django.db.models import Q, QuerySet
from django.db.models.functions import Coalesce

from capabilities.models import Identity
from capabilities.people.naming import format_qualified_name, make_owner_key, pick_by_owner, require_unique
from capabilities.rules.refusal import Refusal, not_found
from deployments import selectors as deployments
from deployments.arrays import selectors as arrays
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


def get_predecessor(person: Identity, key: str) -> ChainedWork:
    """Return the deployment or array with this id or name. If one owner has both, it is the one that ran last."""
    matches: list[ChainedWork] = []
    # The name of one's own schedule means its runs, also before the first one.
    own_kinds = (
        deployments.visible_to(person).filter(owner=person),
        person.arrays.all(),
        person.schedules.filter(service=None),
    )
    is_own = any(rows.filter(name=key).exists() for rows in own_kinds)
    for get in (deployments.deployment_get, arrays.get_array):
        try:
            matches.append(get(person, f"{person.did}/{key}" if is_own else key))
        except Refusal as refusal:
            if refusal.code != "not_found":
                raise
    matches = [work for work in matches if is_id(key, work)] or matches
    by_owner = {make_owner_key(work.owner): work for work in sorted(matches, key=_rank_by_last_run)}
    predecessor = require_unique(
        pick_by_owner(by_owner, person),
        key,
        what="deployments and arrays",
        spell=lambda work: format_qualified_name(work.owner, work.name),
    )
    if predecessor is None:
        missing = not_found("deployment or array", key)
        missing.hint = "submit it first, and give its name or its id"
        raise missing
    return predecessor


def is_id(key: str, work: ChainedWork) -> bool:
    """Say whether a person has named the work by its id."""
    return key != work.name and work.pk.startswith(key)


def find_current_predecessor(waiter: ChainedWork, wait: Wait) -> ChainedWork | None:
    """Return the work that has the predecessor's owner and name now; None if it is deleted, and nothing has followed.

    Raise Refusal if several such deployments are unfinished.
    """
    original = find_chained_work(wait.after)
    if isinstance(original, Deployment) and original.delete_wanted:
        original = None
    if wait.after_owner is None:
        return original
    try:
        namesake = get_predecessor(waiter.owner, f"{wait.after_owner.did}/{wait.name}")
    except Refusal as refusal:
        if refusal.code != "not_found":
            raise
        return original
    # After a deletion the name falls back to earlier work, whose results are not the current ones.
    ended_at = get_end_time(namesake)
    is_earlier = ended_at is not None and ended_at <= (wait.after_ended_at or waiter.created_at)
    return original if is_earlier or namesake == waiter else namesake


def get_end_time(work: ChainedWork) -> datetime | None:
    """Return when the last run ended, which tells it from other runs; None while it is under way."""
    return work.ended_at if isinstance(work, Array) else work.completed_at


def _rank_by_last_run(work: ChainedWork) -> tuple[bool, datetime]:
    ended_at = get_end_time(work)
    return ended_at is None, ended_at or work.created_at
