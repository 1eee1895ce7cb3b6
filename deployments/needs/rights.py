"""The rights, quota and money that pending work needs. The checks are those of its next start."""

from collections.abc import Iterator
from datetime import datetime
from functools import partial

from django.utils import timezone

from capabilities.models import Identity, Team
from capabilities.rules.snapshot import read_once
from deployments.bids.services.bidding import compute_demand
from deployments.costs.services.prices import sum_hourly_price
from deployments.ensemble.replica_expansion import apply_replica_counts
from deployments.models import Contract, Deployment, Schedule
from deployments.needs.data import resolve_datasets
from deployments.needs.watch import NeedCheck, for_pending_work
from deployments.quotas.services import list_quota_violations, require_within_limits
from deployments.rules.consent import Machines
from deployments.schedules.checks import NEW, RUN, require_agreed_price
from deployments.sharing.teams import START, require_owner_permission
from deployments.submission import gate
from deployments.versions.pending_work import PlannedWork
from node.profile.rules.money import HourlyTotal, Money
from node.selectors import host_node


@for_pending_work
def find_role_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """Its owner needs an open account and a role that starts it. Schedules and arrays need one in their team, too."""
    row = work.by
    if not isinstance(row, Deployment):
        path = RUN if isinstance(row, Schedule) and row.one_off else NEW
        yield partial(_require_role, row.owner_id, row.team_id, path)
    elif not row.site:
        yield partial(_require_role, row.owner_id, None, START if row.paused else NEW)


@read_once
def _require_role(owner_id: int, team_id: int | None, path: str) -> None:
    require_owner_permission(
        Identity.objects.get(pk=owner_id), Team.objects.filter(pk=team_id or 0).first(), path
    )


@for_pending_work
def find_quota_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """It has to fit into its owner's quota beside their other work; or by itself, if that fills the quota already."""
    row, runtime_s = work.by, work.ensemble.max_runtime_s
    if isinstance(row, Deployment) and row.launched and not row.paused:
        return  # evicted work keeps its part of the quota
    demand = compute_demand(apply_replica_counts(work.ensemble))

    def check_beside_others() -> str:
        reasons = list_quota_violations(row.owner, demand, without=row.pk, running_time_s=runtime_s or None)
        return "; ".join(reason.message for reason in reasons)

    if check_beside_others():
        yield partial(require_within_limits, row.owner, demand, runtime_s)
    else:
        yield check_beside_others


@for_pending_work
def find_budget_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """Work that may go to another site needs a budget that is not used up."""
    yield partial(_require_budget, work)


def _require_budget(work: PlannedWork) -> None:
    row = type(work.by).objects.get(pk=work.by.pk)  # it may have another team by now
    admission = gate.AdmissionRequest(
        owner=row.owner,
        node=host_node(),
        ensemble=resolve_datasets(work),
        machines=Machines(row.machines),
        team=row.team,
        deployment=row if isinstance(row, Deployment) else None,
    )
    gate.require_admission(admission, timezone.now(), holds_quota=True)


@for_pending_work
def find_price_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """Schedules and hours start nothing above their owner's price limit. This takes the last known price."""
    if isinstance(work.by, Schedule):
        price = HourlyTotal(tuple(map(Money.parse, work.by.agreed_price)))
        yield partial(require_agreed_price, work.by, price, price)
    elif isinstance(work.by, Deployment) and (hours := Schedule.objects.filter(service=work.by).first()):
        price = sum_hourly_price(work.by)
        yield partial(require_agreed_price, hours, price, price)


@for_pending_work
def find_contract_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """The contracts that it names have to last as long as was agreed."""
    for contract in Contract.objects.filter(pk__in=[spec.did for spec in work.ensemble.contracts.values()]):
        yield partial(_check_contract, contract.pk, contract.ends_at)


def _check_contract(did: str, agreed_end: datetime) -> str:
    contract = Contract.objects.get(pk=did)
    if contract.ends_at < agreed_end:
        return f"{contract} ends on {contract.ends_at:%Y-%m-%d %H:%M} UTC"
    return ""
