"""Names a predecessor only to the people who may see it. The waiting work may be shared with others.

Reasons and events are stored without the name, so a reader that skips this module shows less, and never too much.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from typing import Final

from django.db.models import Q, QuerySet

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from capabilities.services import can_see_all_deployments, get_scoped_deployment_id
from capabilities.statement_columns import StatedEvent, StatedReason, build_event_columns
from deployments.arrays.selectors import arrays_visible_to
from deployments.chains.selectors import ChainedWork
from deployments.chains.statements import UNAVAILABLE_PREDECESSOR, Predecessor
from deployments.models import Wait
from deployments.selectors import visible_to

# By the code of the refusal.
_ANONYMOUS_DETAILS: Final = {
    "results_outdated": "it does not have the current results of the work that it waited for",
    "files_missing": "the results of the work that it waited for are no longer kept",
}


def list_visible_waits(viewer: Identity) -> QuerySet[Wait]:
    """Return the waits whose predecessor a person may see, or has named when they submitted the waiting work."""
    visible = Q(after__in=visible_to(viewer).values("pk")) | Q(
        after__in=arrays_visible_to(viewer).values("pk")
    )
    if get_scoped_deployment_id(viewer):
        return Wait.objects.filter(visible)
    if can_see_all_deployments(viewer):
        return Wait.objects.all()
    return Wait.objects.filter(visible | Q(deployment__owner=viewer) | Q(array__owner=viewer))


def reveal_predecessors(viewer: Identity, rows: Iterable[StatedReason | StatedEvent]) -> None:
    """Add the predecessors that a person may see to the sentences and fields of rows, which must not be saved then.

    It asks the database only if a row refers to a predecessor.
    """
    referring = [(row, statement) for row in rows if (statement := _load_if_referring(row))]
    if not referring:
        return
    wait_ids = {
        predecessor.wait_id
        for _, statement in referring
        for predecessor in statement.find_values(Predecessor)
    }
    waits = list_visible_waits(viewer).only("name", "refusals").in_bulk(wait_ids)
    for row, statement in referring:
        revealed = statement.replace_values(Predecessor, lambda predecessor: _fill_in(predecessor, waits))
        if isinstance(row, StatedReason):
            row.set_reason(revealed)
        else:
            for column, value in build_event_columns(revealed).items():
                setattr(row, column, value)


def _load_if_referring(row: StatedReason | StatedEvent) -> Statement | None:
    statement = row.reason_statement if isinstance(row, StatedReason) else row.statement
    return statement if statement and any(statement.find_values(Predecessor)) else None


def _fill_in(predecessor: Predecessor, visible_waits: Mapping[int, Wait]) -> Predecessor:
    wait = visible_waits.get(predecessor.wait_id)
    if wait is None:
        return predecessor
    index = predecessor.refusal_index
    refusal = wait.refusals[index] if wait.refusals and index is not None else None
    return replace(predecessor, name=wait.name, refusal=refusal)


@contextmanager
def hide_predecessors_in_refusals(waiter: ChainedWork, *, viewer: Identity | None) -> Iterator[None]:
    """Replace a refusal about the waits of some work by one without names, unless the viewer may see all predecessors.

    Without a viewer the refusal may be stored for anybody, so it names none.
    """
    try:
        yield
    except Refusal as refusal:
        if (
            viewer is not None
            and not waiter.waits.exclude(pk__in=list_visible_waits(viewer).values("pk")).exists()
        ):
            raise
        detail = f"{waiter.name}: {_ANONYMOUS_DETAILS.get(refusal.code, UNAVAILABLE_PREDECESSOR)}"
        raise Refusal(
            refusal.code, detail, status=refusal.status, hint=f"{waiter.owner} can see the cause"
        ) from None
