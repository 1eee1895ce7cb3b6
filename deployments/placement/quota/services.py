"""Quotas in the database: reads the limits and their use, refuses what would exceed them, and changes them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from django.db import transaction
from django.db.models import Q, Sum

from capabilities.models import Identity
from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.snapshot import read_once
from deployments.models import Deployment, Quota
from deployments.placement.bids.services.bidding import demand_of
from deployments.placement.bids.services.predecessors import replaced_by
from deployments.placement.quota.rules import Amounts, Limits, broken
from deployments.rules import states
from deployments.rules.demand import Demand
from deployments.spec.ensemble.document import ensemble_of
from node.machine.services.kept_containers import list_counted_kept_containers
from node.pages.live import publish_live_update
from node.volume.services import sum_volume_bytes_by_owner

NOTHING = Limits()


def limits_in(row: Quota | None) -> Limits:
    """Return the limits in a row, or none without a row."""
    return Limits(**{name: getattr(row, name) for name in NOTHING.document()}) if row else NOTHING


@read_once
def limits_of(identity: Identity) -> tuple[Limits, Limits, Limits]:
    """Return the limits that apply to an account, those set only for it, and those for everybody."""
    rows = {row.identity_id: row for row in Quota.objects.filter(Q(identity=identity) | Q(identity=None))}
    own, everybody = limits_in(rows.get(identity.pk)), limits_in(rows.get(None))
    return own.over(everybody), own, everybody


def used_by(
    owners: Iterable[Identity], *, without: str = "", succeeds: str = "", predecessors: Collection[str] = ()
) -> dict[int, Amounts]:
    """Return the resources that each owner's unfinished deployments, volumes and kept containers use.

    Do not count the deployment `without`, its `predecessors`, nor those called `succeeds` that are being stopped.
    """
    people = list(owners)
    volumes, kept = sum_volume_bytes_by_owner(people), _kept_by(people, without)
    found = {one.pk: Amounts(disk_bytes=volumes.get(one.pk, 0) + kept[one.pk]) for one in people}
    rows = Deployment.objects.filter(owner__in=list(found), status__in=states.UNFINISHED, awaits=None)
    rows = rows.exclude(pk__in=[without, *predecessors])
    if succeeds:
        rows = rows.exclude(desired=states.Desired.STOP, name=succeeds)
    counted: dict[tuple[int, str], Amounts] = {}
    for row in (
        rows.only("owner_id", "demand", "predecessors", "running_at").order_by("created_at").iterator()
    ):
        before = sum((counted.pop((row.owner_id, key), Amounts()) for key in replaced_by(row)), Amounts())
        counted[row.owner_id, row.pk] = Amounts.of(demand_in(row)) | before
    for (owner_id, _), amounts in counted.items():
        found[owner_id] += amounts
    return found


def _kept_by(owners: list[Identity], without: str) -> Counter[int]:
    """Return the bytes in each owner's kept containers, less what the demand of an unfinished deployment covers."""
    rows = (
        list_counted_kept_containers()
        .filter(owner__in=owners, node__left_at=None)
        .exclude(deployment_id=without)
    )
    sizes = rows.values_list("owner", "deployment_id").annotate(sum=Sum("size_bytes"))
    total = Counter[int]()
    if sizes:
        going = Deployment.objects.filter(pk__in=rows.values("deployment_id"), status__in=states.UNFINISHED)
        covered = {row.pk: Amounts.of(demand_in(row)).disk_bytes for row in going.only("demand")}
        for owner, key, size in sizes:
            total[owner] += max(0, size - covered.get(key, 0))
    return total


def demand_in(deployment: Deployment) -> Demand:
    """Return the resources that a deployment needs. If an earlier release did not store them, read its ensemble."""
    if deployment.demand:
        return Demand.parse(deployment.demand)
    return demand_of(ensemble_of(deployment.ensemble))


def quota_reasons(
    owner: Identity,
    demand: Demand,
    *,
    without: str = "",
    succeeds: str = "",
    predecessors: Collection[str] = (),
    running_time_s: float | None = None,
) -> tuple[Reason, ...]:
    """Return a reason for each limit of the owner that `demand` would exceed.

    `without`, `succeeds` and `predecessors` are those of `used_by`.
    """
    limits = limits_of(owner)[0]
    if not limits:
        return ()
    used = used_by([owner], without=without, succeeds=succeeds, predecessors=predecessors)[owner.pk]
    volumes = sum_volume_bytes_by_owner([owner]).get(owner.pk, 0)
    kept = _kept_by([owner], without)[owner.pk]
    return broken(limits, used, Amounts.of(demand), running_time_s, volumes_bytes=volumes, kept_bytes=kept)


def enforce(
    owner: Identity,
    demand: Demand,
    *,
    without: str = "",
    succeeds: str = "",
    predecessors: Collection[str] = (),
    running_time_s: float | None = None,
) -> None:
    """Raise Refusal if `demand` would exceed a limit of the owner. The options are those of `quota_reasons`.

    Call this in the transaction that accepts the deployment: it locks the owner's row against concurrent requests.
    """
    assert transaction.get_connection().in_atomic_block
    if not limits_of(owner)[0]:
        return
    Identity.objects.select_for_update(no_key=True).filter(pk=owner.pk).values_list("pk").first()
    reasons = quota_reasons(
        owner,
        demand,
        without=without,
        succeeds=succeeds,
        predecessors=predecessors,
        running_time_s=running_time_s,
    )
    _refuse(reasons)


def demand_within(owner: Identity, demand: Demand, running_time_s: float) -> None:
    """Raise Refusal if `demand` exceeds a limit by itself. Work that starts later can wait for what others hold."""
    _refuse(broken(limits_of(owner)[0], Amounts(), Amounts.of(demand), running_time_s or None))


def _refuse(reasons: Sequence[Reason]) -> None:
    if reasons:
        detail = "; ".join(reason.message for reason in reasons)
        raise Refusal("quota_exceeded", detail, status=409, hint=reasons[0].hint, reasons=tuple(reasons))


def quota_set(identity: Identity | None, values: dict[str, int | None]) -> Quota:
    """Change some limits of an account, or those for everybody if `identity` is None."""
    with transaction.atomic():
        row, _ = Quota.objects.select_for_update().get_or_create(
            identity=identity, defaults={"everybody": identity is None}
        )
        for name, value in values.items():
            setattr(row, name, value)
        row.save()
        if identity is not None:
            publish_live_update(f"identity.{identity.pk}")
    return row
