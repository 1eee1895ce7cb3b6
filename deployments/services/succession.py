"""A deployment that replaces others of its name: which ones, and what both sides tell people about it."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from django.db.models import QuerySet

from capabilities.models import Identity
from capabilities.rules.product import DMS
from deployments.models import EXPECTED_TO_RUN, Deployment, Hook
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.selectors import describe_access_denial, find_last_active_deployment, visible_to
from deployments.services.stop import request_deployment_stop
from deployments.services.timeline import (
    broadcast_deployment_change,
    list_timeline_notices,
    record_timeline_event,
)
from deployments.statements.access import HookInherited
from deployments.statements.requests import ReplacedByDeployment
from deployments.statements.submission import ReplacesDeployment, SuccessorEnded, SuccessorSubmitted

# The members of a notice's data that name the other side.
PREDECESSOR: Final = "replaced"
SUCCESSOR: Final = "successor"


def list_same_name_deployments(owner: Identity, name: str) -> QuerySet[Deployment]:
    """Return what a replacement replaces, newest first. One that is being stopped counts: it still holds room."""
    rows = Deployment.objects.filter(EXPECTED_TO_RUN, owner=owner, name=name, site="")
    return rows.order_by("-created_at")


def lock_predecessors(owner: Identity, name: str, only: Collection[str] | None = None) -> list[Deployment]:
    """Lock and return the predecessors of a new deployment. `only`: those with these ids, and their successors.

    One that only waits for its turn is cancelled, so that it does not take over in between.
    """
    if only is not None and not only:
        return []
    # A successor that came while this waited for the locks is seen by the second query only.
    list(list_same_name_deployments(owner, name).select_for_update(no_key=True).values_list("pk"))
    rows = list(list_same_name_deployments(owner, name).select_for_update(no_key=True))
    if only is not None:
        rows = [row for row in rows if not {row.pk, *row.predecessors}.isdisjoint(only)]
    active_ids = {row.pk for row in rows if row.paused or not row.stopping}
    for row in rows:
        if row.awaits or (row.queued_at and not row.asleep_at) or not active_ids.isdisjoint(row.predecessors):
            request_deployment_stop(row, ReplacedByDeployment(str(owner)), actor=owner.did)
    return rows


def record_succession(new: Deployment, predecessors: Sequence[Deployment]) -> None:
    """Say on the timelines of both sides that one replaces the others."""
    for old in predecessors:
        record_timeline_event(new, EventKind.NOTICE, ReplacesDeployment(old.name, old.pk), replaced=old.pk)
        record_timeline_event(old, EventKind.NOTICE, SuccessorSubmitted(new.pk), successor=new.pk)
        broadcast_deployment_change(old)


def record_abandoned_succession(new: Deployment, predecessors: Collection[str]) -> None:
    """Tell the predecessors that their successor has ended. Its reason is not for everybody who sees them."""
    for old in Deployment.objects.filter(pk__in=predecessors):
        record_timeline_event(old, EventKind.NOTICE, SuccessorEnded(new.pk), successor=new.pk)
        broadcast_deployment_change(old)


def transfer_hook(new: Deployment, predecessors: Collection[str]) -> None:
    """Give a deployment that takes over the newest hook of its predecessors, unless it has one."""
    hook = Hook.objects.filter(deployment__in=predecessors).first()
    if hook is not None and not Hook.objects.filter(deployment=new).exists():
        Hook.objects.filter(pk=hook.pk).update(deployment=new)
        record_timeline_event(new, EventKind.NOTICE, HookInherited())


def list_successors(old: Deployment, identity: Identity, path: str) -> list[Deployment]:
    """Return the deployments that are about to replace one, as far as the identity may invoke `path` on them."""
    rows = list_same_name_deployments(old.owner, old.name) & visible_to(identity)
    return [
        row for row in rows if old.pk in row.predecessors and not describe_access_denial(identity, row, path)
    ]


def list_successor_ids(deployment: Deployment) -> set[str]:
    """Return the ids of the deployments that were ever to replace one."""
    return {
        notice[SUCCESSOR] for notice in list_timeline_notices(deployment.pk).filter(data__has_key=SUCCESSOR)
    }


@dataclass(frozen=True, slots=True)
class Succession:
    """How a replacement stands, in words, and the id of its other side."""

    other: str
    words: str


def find_succession_status(deployment: Deployment, identity: Identity) -> Succession | None:
    """Return how the last replacement of a deployment, or by it, stands; None if nothing is to be said or done."""
    notices = list(list_timeline_notices(deployment.pk).filter(data__has_any_keys=[PREDECESSOR, SUCCESSOR]))
    if not notices:
        return None
    rows = visible_to(identity).order_by("-created_at")
    if SUCCESSOR in notices[-1]:
        other = rows.filter(pk=notices[-1][SUCCESSOR]).first()
        description = other and _describe_for_predecessor(deployment, other)
    else:
        other = find_last_active_deployment(rows.filter(pk__in=[data.get(PREDECESSOR) for data in notices]))
        description = other and _describe_for_successor(other, deployment)
    return Succession(other.pk, description) if other and description else None


def _describe_for_predecessor(old: Deployment, new: Deployment) -> str:
    version = f"the new version {new.pk[:8]}"
    if old.pk not in new.predecessors:
        return f"{version} has replaced it" if old.completed_at else ""
    if new.stopping:
        return f"{version} has not replaced it"
    return f"{version} replaces it once that is prepared"


def _describe_for_successor(old: Deployment, new: Deployment) -> str:
    version = f"the former version {old.pk[:8]}"
    if old.completed_at is None or old.paused:
        if old.pk not in new.predecessors or new.stopping:
            return ""
        if old.stopping and not old.paused:
            return f"it starts when {version} has ended"
        return (
            f"{version} keeps running until this one is prepared; "
            f"{DMS} deployments cancel {new.pk[:8]} leaves it at that"
        )
    if new.status not in (states.FAILED, states.PROVISIONING):
        return ""
    first = "" if new.completed_at else f"{DMS} stop {new.pk[:8]} --wait, then "
    return f"{version} has ended; to go back to it: {first}{DMS} start {old.pk[:8]}"
