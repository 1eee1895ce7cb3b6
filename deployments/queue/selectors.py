"""The queue and its groups, as far as a person may see them."""

from dataclasses import dataclass
from datetime import datetime

from capabilities.models import Identity
from capabilities.people.services import list_team_ids
from capabilities.services import can_see_all_deployments
from deployments.models import Deployment
from deployments.queue.rules import compute_entitlement_use
from deployments.queue.services.fairness import (
    QueueGroupKey,
    build_group_key,
    compute_current_shares,
    load_fair_share_groups,
    sum_site_capacity,
)
from deployments.queue.services.queue import QueuePosition, compute_queue_positions
from deployments.queue.statements import Queued
from deployments.selectors import build_queued_filter, visible_to


@dataclass(frozen=True, slots=True)
class VisibleQueueEntry:
    """A deployment in the queue; None for one that the reader may not see."""

    place: QueuePosition
    since: datetime
    deployment: Deployment | None

    @property
    def needs(self) -> str:
        """The resource or the turn for which it waits."""
        reason = self.deployment.reason_statement if self.deployment else None
        return reason.describe_needs() if isinstance(reason, Queued) else str(reason or "")


@dataclass(frozen=True, slots=True)
class GroupShare:
    """A group with its weight. `used`: how much of its entitlement it has used in the last weeks; 1 is all of it."""

    name: str
    key: QueueGroupKey
    weight: float
    used: float


def list_visible_queue(identity: Identity) -> list[VisibleQueueEntry]:
    """Return everybody in the queue, in the order of turns."""
    waiting = Deployment.objects.filter(build_queued_filter())
    fields = (
        "name",
        "status",
        "reason",
        "reason_code",
        "reason_fields",
        "queued_at",
        "orchestrator",
        "owner",
        "team",
    )
    rows = list(
        waiting.select_related("owner", "team__organisation").only(
            *fields, "team__name", "team__organisation"
        )
    )
    visible_ids = set(
        visible_to(identity).filter(pk__in=[row.pk for row in rows]).values_list("pk", flat=True)
    )
    places = compute_queue_positions(rows)
    entries = [
        VisibleQueueEntry(places[row.pk], row.queued_at, row if row.pk in visible_ids else None)
        for row in rows
        if row.pk in places and row.queued_at is not None
    ]
    return sorted(entries, key=lambda entry: entry.place.number)


def list_visible_queue_groups(identity: Identity) -> list[GroupShare]:
    """Return the groups that use the site or wait: all, or only those to which a person belongs."""
    site = sum_site_capacity()
    waiting = Deployment.objects.filter(build_queued_filter())
    waiting_groups = {build_group_key(*row) for row in waiting.order_by().values_list("team_id", "owner_id")}
    groups = load_fair_share_groups(site, compute_current_shares(site), waiting_groups)
    used = compute_entitlement_use(groups)
    own = {(None, identity.pk), *((team, None) for team in list_team_ids(identity))}
    whole = can_see_all_deployments(identity)
    lines = [
        GroupShare(group.name, key, group.weight, used[key])
        for key, group in groups.items()
        if whole or key in own
    ]
    return sorted(lines, key=lambda line: (-line.used, line.name))
