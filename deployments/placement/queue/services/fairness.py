"""Whose turn it is, from what each group has used, and the weights that people set."""

from __future__ import annotations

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
from deployments.placement.queue.rules.fairness import (
    Asking,
    Group,
    Held,
    demanded,
    faded,
    in_turn,
    used_of_entitlement,
    why,
)
from deployments.rules import states
from deployments.rules.hours import HOUR, MIB, hour_of
from deployments.selectors import in_queue
from node.models import Node, Onboarding
from node.selectors import read_row_resources

# The keys of a team and of a person.
Key = tuple[int | None, int | None]
DEMAND = Cast("demand", TextField())
AMOUNTS = ("cpu_held_ms", "ram_held_mib_s", "gpu_held_s")
HOLDING = (states.COMMITTING, states.PROVISIONING, states.RUNNING, states.UPDATING)


def key_of(team_id: int | None, owner_id: int) -> Key:
    """Return the key of the group to which a deployment belongs."""
    return (team_id, None) if team_id else (None, owner_id)


def use_count(now: datetime) -> None:
    """Add the hours that have ended since the last count to what each group has used."""
    until = hour_of(now)
    with transaction.atomic():
        groups = {(row.team_id, row.identity_id): row for row in QueueGroup.objects.select_for_update()}
        last = max((row.counted_to for row in groups.values() if row.counted_to), default=None)
        hours = UsageHour.objects.filter(hour__lt=until)
        if last:
            hours = hours.filter(hour__gte=last)
        sums: Iterable[Any] = (
            hours.order_by().values("hour", "team_id", "owner_id").annotate(*map(Sum, AMOUNTS))
        )
        touched = {}
        for line in sums:
            key = key_of(line["team_id"], line["owner_id"])
            row = groups.setdefault(key, QueueGroup(team_id=key[0], identity_id=key[1]))
            if key not in touched:
                touched[key] = row
                _fade(row, until)
            for name in AMOUNTS:
                used = faded(line[f"{name}__sum"], (until - line["hour"] - HOUR).total_seconds())
                setattr(row, name, getattr(row, name) + used)
        QueueGroup.objects.bulk_create([row for row in touched.values() if row._state.adding])
        QueueGroup.objects.bulk_update(
            [row for row in touched.values() if not row._state.adding], [*AMOUNTS, "counted_to"]
        )


def _fade(row: QueueGroup, until: datetime) -> None:
    age_s = (until - row.counted_to).total_seconds() if row.counted_to else 0.0
    for name in AMOUNTS:
        setattr(row, name, faded(getattr(row, name), age_s))
    row.counted_to = until


@dataclass(frozen=True, slots=True)
class Order:
    """The queue of a node in the order of turns: the keys of the deployments, and why each group has its places."""

    keys: tuple[str, ...]
    whys: dict[Key, str]


def order_of(node_id: UUID, also: Deployment | None = None) -> Order:
    """Return the order of a node's queue. `also`: a deployment that may not wait yet, and gets a place, too.

    If all belong to one group, one query suffices.
    """
    waiting = Deployment.objects.filter(in_queue(), orchestrator_id=node_id).order_by("created_at", "pk")
    rows = list(waiting.values_list("pk", "team_id", "owner_id", DEMAND)[: NUMBERS.queue_max])
    if also is not None and all(row[0] != also.pk for row in rows):
        earlier = Q(created_at__lt=also.created_at) | Q(created_at=also.created_at, pk__lt=also.pk)
        place = waiting.filter(earlier).count() if rows else 0
        rows.insert(place, (also.pk, also.team_id, also.owner_id, json.dumps(also.demand)))
    askers = {(team, owner): key_of(team, owner) for team, owner in {row[1:3] for row in rows}}
    if len(askers) < 2:
        return Order(tuple(row[0] for row in rows), {})
    whole = capacity()
    held = held_now(whole)
    groups = groups_of(whole, held, set(askers.values()))
    needs = {text: (demanded(text)[0].part_of(whole), demanded(text)[1]) for text in {row[3] for row in rows}}
    asking = [Asking(pk, askers[team, owner], owner, *needs[text]) for pk, team, owner, text in rows]
    whys = {key: why(groups[key], used) for key, used in used_of_entitlement(groups).items()}
    return Order(tuple(in_turn(asking, groups, held)), whys)


def capacity() -> Held:
    """Return what all nodes of this site offer together."""
    whole = [read_row_resources(row) for row in Onboarding.objects.filter(node__in=Node.objects.all())]
    return Held(
        float(sum(one.cpu_centicores for one in whole)),
        float(sum(one.ram_bytes for one in whole)),
        float(sum(len(one.gpus) for one in whole)),
    )


def held_now(whole: Held) -> dict[Key, dict[int, float]]:
    """Return the part of the site that each person of each group holds now."""
    held: dict[Key, dict[int, float]] = {}
    rows = Deployment.objects.filter(status__in=HOLDING, desired=states.Desired.RUN).order_by()
    # Most demands repeat, so the database counts them.
    for team, owner, text, count in rows.values_list("team_id", "owner_id", DEMAND).annotate(
        count=Count("*")
    ):
        of_group = held.setdefault(key_of(team, owner), {})
        of_group[owner] = of_group.get(owner, 0.0) + count * demanded(text)[0].part_of(whole)
    return held


def groups_of(
    whole: Held, held: Mapping[Key, Mapping[int, float]], asked: Collection[Key] = ()
) -> dict[Key, Group]:
    """Return all groups that have used this site in the last weeks, that have a weight, or that are in `asked`.

    What is `held` now counts as if it had run for an hour longer, so that nobody goes first again before it is counted.
    """
    now = timezone.now()
    weights: dict[Key, float] = {}
    used: dict[Key, float] = {}
    names: dict[Key, str] = {}
    for row in QueueGroup.objects.select_related("team__organisation", "identity"):
        key = row.team_id, row.identity_id
        before = Held(
            row.cpu_held_ms / 36_000, row.ram_held_mib_s * MIB / 3_600, row.gpu_held_s / 3_600
        ).part_of(whole)
        age_s = (now - row.counted_to).total_seconds() if row.counted_to else 0.0
        weights[key], used[key], names[key] = row.weight, faded(before, age_s), str(row)
    for key, people_of in held.items():
        used[key] = used.get(key, 0.0) + sum(people_of.values())
    unnamed = {*used, *asked} - set(names)
    teams = Team.objects.select_related("organisation").in_bulk([team for team, _ in unnamed if team])
    people = Identity.objects.in_bulk([person for _, person in unnamed if person])
    for team, person in unnamed:
        names[team, person] = str(teams.get(team) if team else people.get(person))
    return {key: Group(names[key], used.get(key, 0.0), weights.get(key, 1.0)) for key in {*names}}


def weight_set(group: Team | Identity, weight: float) -> QueueGroup:
    """Set the weight of a team or a person."""
    own = {"team": group} if isinstance(group, Team) else {"identity": group}
    row, _ = QueueGroup.objects.update_or_create(**own, defaults={"weight": weight})
    return row
