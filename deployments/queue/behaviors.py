"""Behaviors that show the queue, and set who may use how much of the site."""

from typing import Any

from pydantic import Field

from capabilities.models import Identity, Team
from capabilities.people.services import get_visible_team, resolve_identity
from capabilities.rules.product import DMS
from deployments.messages import REASON_CODE_HELP, REASON_FIELDS_HELP
from deployments.queue.rules import USUAL_WEIGHT, WEIGHT_MAX
from deployments.queue.selectors import list_visible_queue, list_visible_queue_groups
from deployments.queue.services.fairness import set_queue_weight
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message


class QueueEntry(Message):
    """A deployment in the queue. Those that the caller may not see have no id, name or reason."""

    place: int = Field(alias="Place")
    why: str = Field(alias="Why", description="Why it has this place.")
    since: str = Field(alias="Since", description="RFC 3339.")
    id: str = Field("", alias="ID")
    name: str = Field("", alias="Name")
    owner: str = Field("", alias="Owner")
    team: str = Field("", alias="Team")
    reason: str = Field("", alias="Reason", description="The resource or the turn for which it waits.")
    reason_code: str | None = Field(None, alias="ReasonCode", description=REASON_CODE_HELP)
    reason_fields: dict[str, Any] | None = Field(None, alias="ReasonFields", description=REASON_FIELDS_HELP)
    needs: str = Field("", alias="Needs", description="The needed resources, and how much is free.")


class QueueGroupLine(Message):
    """A team, or a person whose deployments belong to no team."""

    name: str = Field(alias="Name")
    weight: float = Field(
        alias="Share", description="Its weight, compared with those of the other groups; 1 is usual."
    )
    used: float = Field(
        alias="UsedOfShare",
        description="Fraction of its entitlement that it has used; what is a week old counts half.",
    )


class QueueListResponse(Message):
    """The queue in the order of turns, and the groups with their weights."""

    waiting: list[QueueEntry] = Field(alias="Waiting")
    groups: list[QueueGroupLine] = Field(alias="Groups")


class WeightRequest(Message):
    """The weight of one team or one person."""

    name: str = Field(alias="Name", description="Name or DID of the account, or `organisation/team`.")
    weight: float = Field(
        USUAL_WEIGHT,
        alias="Share",
        gt=0,
        le=WEIGHT_MAX,
        description="A weight of 2 allows twice as much as a weight of 1. Also accepted as `Weight`.",
    )


@behavior("/dms/node/queue/list", request=Empty, response=QueueListResponse)
def queue_list(call: Call, request: Empty) -> QueueListResponse:
    """List who waits in the queue, in which order and why, and the weights of the groups."""
    waiting = []
    for entry in list_visible_queue(call.invoker):
        row = entry.deployment
        shown = (
            {
                "id": row.pk,
                "name": row.name,
                "owner": str(row.owner),
                "team": str(row.team or ""),
                "reason": row.reason,
                "reason_code": row.reason_code,
                "reason_fields": row.reason_fields,
                "needs": entry.needs,
            }
            if row
            else {}
        )
        reason = entry.place.why if row else ""
        place = entry.place.number
        waiting.append(QueueEntry(place=place, why=reason, since=entry.since.isoformat(), **shown))
    groups = [
        QueueGroupLine(name=line.name, weight=line.weight, used=round(line.used, 4))
        for line in list_visible_queue_groups(call.invoker)
    ]
    return QueueListResponse(waiting=waiting, groups=groups)


@behavior(
    "/dms/node/queue/share",
    request=WeightRequest,
    response=QueueGroupLine,
    changes=True,
    audit="set how much {Name} may use before others go first",
)
def queue_weight(call: Call, request: WeightRequest) -> QueueGroupLine:
    """Set how much a team or a person may use compared with others, before these go first in the queue."""
    group = _resolve_group(call.invoker, request.name)
    row = set_queue_weight(group, request.weight)
    used = next(
        (
            line.used
            for line in list_visible_queue_groups(call.invoker)
            if line.key == (row.team_id, row.identity_id)
        ),
        0.0,
    )
    return QueueGroupLine(name=str(group), weight=row.weight, used=round(used, 4))


def _resolve_group(invoker: Identity, name: str) -> Team | Identity:
    if "/" in name:
        return get_visible_team(invoker, name)
    hint = f"give an account's name, a DID or organisation/team; {DMS} people list shows accounts"
    return resolve_identity(name, hint)
