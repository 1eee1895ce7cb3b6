"""The queue and its groups, as far as a person may see them."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from capabilities.models import Identity
from capabilities.people.services import list_team_ids
from capabilities.services import can_see_all_deployments
from deployments.models import Deployment
from deployments.placement.queue.rules.fairness import used_of_entitlement
from deployments.placement.queue.services.fairness import Key, capacity, groups_of, held_now, key_of
from deployments.placement.queue.services.queue import Position, standing
from deployments.rules.reasons import QUEUED
from deployments.selectors import in_queue, visible_to


@dataclass(frozen=True, slots=True)
class Entry:
    """A deployment in the queue; None for one that the reader may not see."""

    place: Position
    since: datetime
    deployment: Deployment | None

    @property
    def needs(self) -> str:
        """The resource or the turn for which it waits."""
        return self.deployment.reason.removeprefix(QUEUED) if self.deployment else ""


@dataclass(frozen=True, slots=True)
class Line:
    """A group with its weight. `used`: how much of its entitlement it has used in the last weeks; 1 is all of it."""

    name: str
    key: Key
    weight: float
    used: float


def queue_seen_by(identity: Identity) -> list[Entry]:
    """Return everybody in the queue, in the order of turns."""
    waiting = Deployment.objects.filter(in_queue())
    fields = ("name", "status", "reason", "queued_at", "orchestrator", "owner", "team")
    rows = list(
        waiting.select_related("owner", "team__organisation").only(
            *fields, "team__name", "team__organisation"
        )
    )
    seen = set(visible_to(identity).filter(pk__in=[row.pk for row in rows]).values_list("pk", flat=True))
    places = standing(rows)
    found = [
        Entry(places[row.pk], row.queued_at, row if row.pk in seen else None)
        for row in rows
        if row.pk in places and row.queued_at is not None
    ]
    return sorted(found, key=lambda entry: entry.place.number)


def groups_seen_by(identity: Identity) -> list[Line]:
    """Return the groups that use the site or wait: all, or only those to which a person belongs."""
    site = capacity()
    waiting = Deployment.objects.filter(in_queue())
    asked = {key_of(*row) for row in waiting.order_by().values_list("team_id", "owner_id")}
    groups = groups_of(site, held_now(site), asked)
    used = used_of_entitlement(groups)
    own = {(None, identity.pk), *((team, None) for team in list_team_ids(identity))}
    whole = can_see_all_deployments(identity)
    lines = [
        Line(group.name, key, group.weight, used[key]) for key, group in groups.items() if whole or key in own
    ]
    return sorted(lines, key=lambda line: (-line.used, line.name))
