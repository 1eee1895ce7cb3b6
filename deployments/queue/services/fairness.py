"""Whose turn it is, from what each group has used, and the weights that people set."""

import json
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import Count, Q, Sum, TextField
from django.db.models.functions import Cast
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity, Team
from deployments.models import Deployment, QueueGroup, UsageHour
from deployments.queue.rules import (
    FairShareGroup,
    FairShareRequest,
    HeldResources,
    compute_entitlement_use,
    decay_usage,
    describe_entitlement_use,
    order_by_fair_share,
    parse_demand_json,
)
from deployments.rules import states
from deployments.rules.hours import HOUR, MIB, truncate_to_hour
from deployments.selectors import build_queued_filter
from node.models import Node, Onboarding
from node.selectors import read_row_resources

# The keys of a team and of a person.
QueueGroupKey = tuple[int | None, int | None]
DEMAND = Cast("demand", TextField())
AMOUNTS = ("cpu_held_ms", "ram_held_mib_s", "gpu_held_s")
HOLDING = (states.COMMITTING, states.PROVISIONING, states.RUNNING, states.UPDATING)


def build_group_key(team_id: int | None, owner_id: int) -> QueueGroupKey:
    """Return the key of the group to which a deployment belongs."""
    return (team_id, None) if team_id else (None, owner_id)


def accumulate_group_usage(now: datetime) -> None:
    """Add the hours that have ended since the last count to what each group has used."""
    until = truncate_to_hour(now)
    with transaction.atomic():
        groups = {(row.team_id, row.identity_id): row for row in QueueGroup.objects.select_for_update()}
        last = max((row.counted_to for row in groups.values() if row.counted_to), default=None)
        hours = UsageHour.objects.filter(hour__lt=until)
        if last:
            hours = hours.filter(hour__gte=last)
        sums: Iterable[Any] = (
            hours.order_by().values("hour", "team_id", "owner_id").annotate(*(Sum(name) for name in AMOUNTS))
        )
        touched = {}
        for line in sums:
            key = build_group_key(line["team_id"], line["owner_id"])
            row = groups.setdefault(key, QueueGroup(team_id=key[0], identity_id=key[1]))
            if key not in touched:
                touched[key] = row
                _decay_group_usage(row, until)
            for name in AMOUNTS:
                used = decay_usage(line[f"{name}__sum"], (until - line["hour"] - HOUR).total_seconds())
                setattr(row, name, getattr(row, name) + used)
        QueueGroup.objects.bulk_create([row for row in touched.values() if row._state.adding])
        QueueGroup.objects.bulk_update(
            [row for row in touched.values() if not row._state.adding], [*AMOUNTS, "counted_to"]
        )


def _decay_group_usage(row: QueueGroup, until: datetime) -> None:
    age_s = (until - row.counted_to).total_seconds() if row.counted_to else 0.0
    for name in AMOUNTS:
        setattr(row, name, decay_usage(getattr(row, name), age_s))
    row.counted_to = until


@dataclass(frozen=True, slots=True)
class QueueOrder:
    """The queue of a node in the order of turns: the keys of the deployments, and why each group has its places."""

    keys: tuple[str, ...]
    whys: dict[QueueGroupKey, str]
    guest_keys: frozenset[str]  # these come last


def compute_queue_order(node_id: UUID, candidate: Deployment | None = None) -> QueueOrder:
    """Return the order of a node's queue. `candidate`: a deployment that may not wait yet, and gets a place, too.

    If all belong to one group, one query suffices.
    """
    waiting = Deployment.objects.filter(build_queued_filter(), orchestrator_id=node_id).order_by(
        "created_at", "pk"
    )
    stored = waiting.values_list("pk", "team_id", "owner_id", DEMAND, "owner__kind")[: NUMBERS.queue_max]
    rows = list(stored)
    if candidate is not None and all(row[0] != candidate.pk for row in rows):
        earlier = Q(created_at__lt=candidate.created_at) | Q(
            created_at=candidate.created_at, pk__lt=candidate.pk
        )
        place = waiting.filter(earlier).count() if rows else 0
        demand = json.dumps(candidate.demand)
        rows.insert(
            place, (candidate.pk, candidate.team_id, candidate.owner_id, demand, candidate.owner.kind)
        )
    guest_keys = frozenset(row[0] for row in rows if row[4] in Identity.GUEST_KINDS)
    group_keys = {(team, owner): build_group_key(team, owner) for team, owner in {row[1:3] for row in rows}}
    if len(group_keys) < 2:
        return QueueOrder(tuple(row[0] for row in rows), {}, guest_keys)
    whole = sum_site_capacity()
    held = compute_current_shares(whole)
    groups = load_fair_share_groups(whole, held, set(group_keys.values()))
    needs = {
        text: (parse_demand_json(text)[0].compute_dominant_share(whole), parse_demand_json(text)[1])
        for text in {row[3] for row in rows}
    }
    requests = [
        FairShareRequest(pk, group_keys[team, owner], owner, *needs[text])
        for pk, team, owner, text, _ in rows
    ]
    explanations = {
        key: describe_entitlement_use(groups[key], used)
        for key, used in compute_entitlement_use(groups).items()
    }
    keys = sorted(order_by_fair_share(requests, groups, held), key=lambda key: key in guest_keys)
    return QueueOrder(tuple(keys), explanations, guest_keys)


def sum_site_capacity() -> HeldResources:
    """Return what all nodes of this site offer together."""
    amounts = [read_row_resources(row) for row in Onboarding.objects.filter(node__in=Node.objects.all())]
    return HeldResources(
        float(sum(amount.cpu_centicores for amount in amounts)),
        float(sum(amount.ram_bytes for amount in amounts)),
        float(sum(len(amount.gpus) for amount in amounts)),
    )


def compute_current_shares(whole: HeldResources) -> dict[QueueGroupKey, dict[int, float]]:
    """Return the part of the site that each person of each group holds now."""
    held: dict[QueueGroupKey, dict[int, float]] = {}
    rows = Deployment.objects.filter(status__in=HOLDING, desired=states.Desired.RUN).order_by()
    # Most demands repeat, so the database counts them.
    for team, owner, text, count in rows.values_list("team_id", "owner_id", DEMAND).annotate(
        count=Count("*")
    ):
        of_group = held.setdefault(build_group_key(team, owner), {})
        of_group[owner] = of_group.get(owner, 0.0) + count * parse_demand_json(text)[
            0
        ].compute_dominant_share(whole)
    return held


def load_fair_share_groups(
    whole: HeldResources,
    held: Mapping[QueueGroupKey, Mapping[int, float]],
    waiting_groups: Collection[QueueGroupKey] = (),
) -> dict[QueueGroupKey, FairShareGroup]:
    """Return all groups that have used this site in the last weeks, have a weight, or are in `waiting_groups`.

    What is `held` now counts as if it had run for an hour longer, so that nobody goes first again before it is counted.
    """
    now = timezone.now()
    weights: dict[QueueGroupKey, float] = {}
    used: dict[QueueGroupKey, float] = {}
    names: dict[QueueGroupKey, str] = {}
    for row in QueueGroup.objects.select_related("team__organisation", "identity"):
        key = row.team_id, row.identity_id
        before = HeldResources(
            row.cpu_held_ms / 36_000, row.ram_held_mib_s * MIB / 3_600, row.gpu_held_s / 3_600
        ).compute_dominant_share(whole)
        age_s = (now - row.counted_to).total_seconds() if row.counted_to else 0.0
        weights[key], used[key], names[key] = row.weight, decay_usage(before, age_s), str(row)
    for key, people_of in held.items():
        used[key] = used.get(key, 0.0) + sum(people_of.values())
    unnamed = {*used, *waiting_groups} - set(names)
    teams = Team.objects.select_related("organisation").in_bulk([team for team, _ in unnamed if team])
    people = Identity.objects.in_bulk([person for _, person in unnamed if person])
    for team, person in unnamed:
        names[team, person] = str(teams.get(team) if team else people.get(person))
    return {key: FairShareGroup(names[key], used.get(key, 0.0), weights.get(key, 1.0)) for key in {*names}}


def set_queue_weight(group: Team | Identity, weight: float) -> QueueGroup:
    """Set the weight of a team or a person."""
    own = {"team": group} if isinstance(group, Team) else {"identity": group}
    row, _ = QueueGroup.objects.update_or_create(**own, defaults={"weight": weight})
    return row
