"""Quotas in the database: reads the limits and their use, refuses what would exceed them, and changes them."""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from django.db import transaction
from django.db.models import Q, Sum

from capabilities.models import Identity
from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.snapshot import read_once
from deployments.bids.services.bidding import compute_demand
from deployments.bids.services.predecessors import list_pending_predecessors
from deployments.ensemble.document import deserialize_ensemble
from deployments.models import Deployment, Quota
from deployments.quotas.rules import AccountLimits, QuotaAmounts, list_exceeded_limits
from deployments.rules import states
from deployments.rules.demand import Demand
from node.machines.services.disk_usage import list_counted_kept_containers
from node.pages.live import publish_live_update
from node.volumes.services import sum_volume_bytes_by_owner

NO_LIMITS = AccountLimits()


def read_quota_limits(row: Quota | None) -> AccountLimits:
    """Return the limits in a row, or none without a row."""
    return AccountLimits(**{name: getattr(row, name) for name in NO_LIMITS.document()}) if row else NO_LIMITS


@read_once
def load_account_limits(identity: Identity) -> tuple[AccountLimits, AccountLimits, AccountLimits]:
    """Return the limits that apply to an account, those set only for it, and those for everybody."""
    rows = {row.identity_id: row for row in Quota.objects.filter(Q(identity=identity) | Q(identity=None))}
    own, everybody = read_quota_limits(rows.get(identity.pk)), read_quota_limits(rows.get(None))
    return own.with_defaults(everybody), own, everybody


def sum_quota_usage(
    owners: Iterable[Identity], *, without: str = "", succeeds: str = "", predecessors: Collection[str] = ()
) -> dict[int, QuotaAmounts]:
    """Return the resources that each owner's unfinished deployments, volumes and kept containers use.

    Do not count the deployment `without`, its `predecessors`, nor those called `succeeds` that are being stopped.
    """
    people = list(owners)
    volumes, kept = sum_volume_bytes_by_owner(people), _sum_kept_container_bytes(people, without)
    usage_by_owner = {
        person.pk: QuotaAmounts(disk_bytes=volumes.get(person.pk, 0) + kept[person.pk]) for person in people
    }
    rows = Deployment.objects.filter(
        owner__in=list(usage_by_owner), status__in=states.UNFINISHED, awaits=None
    )
    rows = rows.exclude(pk__in=[without, *predecessors])
    if succeeds:
        rows = rows.exclude(desired=states.Desired.STOP, name=succeeds)
    counted: dict[tuple[int, str], QuotaAmounts] = {}
    for row in (
        rows.only("owner_id", "demand", "predecessors", "running_at").order_by("created_at").iterator()
    ):
        before = sum(
            (counted.pop((row.owner_id, key), QuotaAmounts()) for key in list_pending_predecessors(row)),
            QuotaAmounts(),
        )
        counted[row.owner_id, row.pk] = QuotaAmounts.from_demand(load_deployment_demand(row)) | before
    for (owner_id, _), amounts in counted.items():
        usage_by_owner[owner_id] += amounts
    return usage_by_owner


def _sum_kept_container_bytes(owners: list[Identity], without: str) -> Counter[int]:
    """Return the bytes in each owner's kept containers, less what the demand of an unfinished deployment covers."""
    rows = (
        list_counted_kept_containers()
        .filter(owner__in=owners, node__left_at=None)
        .exclude(deployment_id=without)
    )
    sizes = rows.values_list("owner", "deployment_id").annotate(sum=Sum("size_bytes"))
    total = Counter[int]()
    if sizes:
        unfinished = Deployment.objects.filter(
            pk__in=rows.values("deployment_id"), status__in=states.UNFINISHED
        )
        covered = {
            row.pk: QuotaAmounts.from_demand(load_deployment_demand(row)).disk_bytes
            for row in unfinished.only("demand")
        }
        for owner, key, size in sizes:
            total[owner] += max(0, size - covered.get(key, 0))
    return total


def load_deployment_demand(deployment: Deployment) -> Demand:
    """Return the resources that a deployment needs. If an earlier release did not store them, read its ensemble."""
    if deployment.demand:
        return Demand.parse(deployment.demand)
    return compute_demand(deserialize_ensemble(deployment.ensemble))


def list_quota_violations(
    owner: Identity,
    demand: Demand,
    *,
    without: str = "",
    succeeds: str = "",
    predecessors: Collection[str] = (),
    running_time_s: float | None = None,
) -> tuple[Reason, ...]:
    """Return a reason for each limit of the owner that `demand` would exceed.

    `without`, `succeeds` and `predecessors` are those of `sum_quota_usage`.
    """
    limits = load_account_limits(owner)[0]
    if not limits:
        return ()
    used = sum_quota_usage([owner], without=without, succeeds=succeeds, predecessors=predecessors)[owner.pk]
    volumes = sum_volume_bytes_by_owner([owner]).get(owner.pk, 0)
    kept = _sum_kept_container_bytes([owner], without)[owner.pk]
    return list_exceeded_limits(
        limits, used, QuotaAmounts.from_demand(demand), running_time_s, volumes_bytes=volumes, kept_bytes=kept
    )


def require_quota(
    owner: Identity,
    demand: Demand,
    *,
    without: str = "",
    succeeds: str = "",
    predecessors: Collection[str] = (),
    running_time_s: float | None = None,
) -> None:
    """Raise Refusal if `demand` would exceed a limit of the owner. The options are those of `list_quota_violations`.

    Call this in the transaction that accepts the deployment: it locks the owner's row against concurrent requests.
    """
    assert transaction.get_connection().in_atomic_block
    if not load_account_limits(owner)[0]:
        return
    Identity.objects.select_for_update(no_key=True).filter(pk=owner.pk).values_list("pk").first()
    reasons = list_quota_violations(
        owner,
        demand,
        without=without,
        succeeds=succeeds,
        predecessors=predecessors,
        running_time_s=running_time_s,
    )
    _raise_if_exceeded(reasons)


def require_within_limits(owner: Identity, demand: Demand, running_time_s: float) -> None:
    """Raise Refusal if `demand` exceeds a limit by itself. Work that starts later can wait for what others hold."""
    _raise_if_exceeded(
        list_exceeded_limits(
            load_account_limits(owner)[0],
            QuotaAmounts(),
            QuotaAmounts.from_demand(demand),
            running_time_s or None,
        )
    )


def _raise_if_exceeded(reasons: Sequence[Reason]) -> None:
    if reasons:
        detail = "; ".join(reason.message for reason in reasons)
        raise Refusal("quota_exceeded", detail, status=409, hint=reasons[0].hint, reasons=tuple(reasons))


def set_quota(identity: Identity | None, values: dict[str, int | None]) -> Quota:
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
