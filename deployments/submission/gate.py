"""Admission control: budget, quota, consent, price limit and allowances.

Every workload that starts, grows or moves to another site passes these checks, in two phases:

1. `require_owner_approval` checks what a user can resolve by agreeing: a new site, or a high price.
2. `require_admission` makes the binding decision.

The first phase plans a placement, which may wait for other sites, so it must run outside any transaction. The
second runs in the transaction that stores the desired state, and again in the one that commits the winning bids.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from capabilities.models import Identity, Team
from capabilities.rules.refusal import Refusal
from deployments.allowances.services import require_allowed_options
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.services.bidding import compute_demand
from deployments.bids.services.constraints import build_ensemble_bid_request
from deployments.bids.services.rounds import list_known_sites, select_sites_for_bids
from deployments.consent.selectors import (
    is_confined_to_site,
    list_won_remote_offers,
    require_allowed_sites,
    resolve_allowed_sites,
)
from deployments.costs.services.budgets import require_budget
from deployments.costs.services.prices import (
    AGREE,
    NOT_PLACED,
    check_plan_price,
    describe_price_limit,
    find_price_limit,
    sum_hourly_price,
)
from deployments.datasets.selectors import require_mountable_datasets
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parse import EnsembleParseResult
from deployments.ensemble.replica_expansion import apply_replica_counts
from deployments.models import Allocation, Deployment
from deployments.placement.choice import to_remote_offer
from deployments.plans.plan import (
    PlacementPlan,
    choose_winning_bids,
    collect_preview_bids,
    partition_allowed_bids,
    plan_placement,
)
from deployments.quotas.services import require_quota
from deployments.rules.confinement import list_needed_allowances
from deployments.rules.consent import AllowedSites, Machines, RemoteOffer, build_consent_refusal
from deployments.rules.names import derive_deployment_name
from deployments.rules.states import TERMINAL
from deployments.secrets.services import add_registry_logins
from deployments.submission.submitted_file import SubmittedFile
from deployments.versions.selectors import load_version_ensemble
from node.machines.services.hardware import usage_of
from node.machines.services.ledger import NOBODY_AHEAD
from node.models import Node
from node.peers.services.host import is_p2p_host_up
from node.profile.rules.money import ABOVE_LIMIT, HourlyTotal, Money


@dataclass(frozen=True, slots=True, kw_only=True)
class AdmissionRequest:
    """An ensemble to be admitted, with its owner and placement options."""

    owner: Identity
    node: Node  # its orchestrator
    ensemble: Ensemble
    name: str = ""
    machines: Machines = Machines.ANY
    team: Team | None = None
    replaces: bool = False  # it may reuse the capacity of the owner's deployments with the same name
    deployment: Deployment | None = None  # None until it is stored

    @classmethod
    def from_deployment(cls, deployment: Deployment, ensemble: Ensemble | None = None) -> AdmissionRequest:
        """Build the request for an existing deployment. `ensemble` defaults to that of its desired version."""
        return cls(
            owner=deployment.owner,
            node=deployment.orchestrator,
            ensemble=apply_replica_counts(
                ensemble or load_version_ensemble(deployment.version_id), deployment.copies
            ),
            name=deployment.name,
            machines=Machines(deployment.machines),
            team=deployment.team,
            replaces=deployment.status not in TERMINAL,
            deployment=deployment,
        )

    @property
    def team_id(self) -> int | None:
        """The primary key of the team, if there is one."""
        return self.team.pk if self.team else None

    def plan_placement(self, *, own_site: bool = False, queue: bool = False) -> PlacementPlan:
        """Return where the ensemble would be placed now, based on non-binding bids."""
        return plan_placement(
            owner=self.owner,
            node=self.node,
            ensemble=SubmittedFile(EnsembleParseResult(self.ensemble), ""),
            usage=usage_of(self.node),
            own_site=own_site,
            name=self.name,
            replace_same=self.replaces,
            queue_wanted=queue,
            machines=self.machines,
            team=self.team,
        )

    def load_allowed_sites(self) -> AllowedSites:
        """Return the sites on which the ensemble may be placed now."""
        deployment_id = self.deployment.pk if self.deployment else ""
        return resolve_allowed_sites(self.owner, self.machines, self.team_id, self.ensemble, deployment_id)

    def is_local_only(self) -> bool:
        """Return whether the workload has no allocation on another site, and cannot be placed on one."""
        if self.deployment and self.deployment.allocations.exclude(node__site="").exists():
            return False
        return is_confined_to_site(self.owner, self.machines, self.team_id, self.ensemble)


@dataclass(frozen=True, slots=True)
class PriceQuote:
    """An hourly price, which is None if part of the ensemble cannot be placed.

    `approval_reason` explains why the requester must approve the price; it is empty if no approval is needed.
    """

    price: HourlyTotal | None
    approval_reason: str


def require_owner_approval(
    request: AdmissionRequest, *, agreed: bool, queue: bool = False, concurrency: int = 1
) -> None:
    """Raise Refusal if the owner must first accept a site, or the price of `concurrency` simultaneous runs."""
    require_site_consent(request, queue=queue)
    require_price_approval(request, request.owner, agreed=agreed, concurrency=concurrency)


def require_site_consent(request: AdmissionRequest, *, queue: bool) -> None:
    """Raise Refusal if the ensemble can be placed only by using sites that the owner has not accepted.

    The engine never uses such sites. Without this check the deployment would fail without asking the owner for
    consent.
    """
    if request.machines is Machines.OWN or not (sites := list_known_sites()):
        return
    request = replace(request, ensemble=add_registry_logins(request.owner, request.ensemble))
    allowed = request.load_allowed_sites()
    if allowed.own_only or all(allowed.allows(site.did) for site in sites):
        return
    # Try the local nodes first, because that plan does not wait for other sites.
    if request.plan_placement(own_site=True, queue=queue).placeable:
        return
    placement = request.plan_placement(queue=queue)
    if placement.placeable and placement.consent:
        raise build_consent_refusal(str(request.owner), placement.consent)


def require_move_consent(request: AdmissionRequest, origins: Mapping[str, Node], target: Node | None) -> None:
    """Raise Refusal if a move away from `origins` would need a site that the workload may not use yet."""
    # The request's ensemble is already pinned to the target, which must not count as its owner's acceptance.
    assert request.deployment is not None
    stored = load_version_ensemble(request.deployment.version_id)
    allowed = replace(request, ensemble=stored).load_allowed_sites()
    excluded_peers = list(request.ensemble.exclude_peers)
    if target:
        if allowed.allows(target.site):
            return
    else:
        if allowed.accepted is None:  # no site needs to be accepted first
            return
        excluded_peers.extend(node.peer_id for node in origins.values())

    offers: list[RemoteOffer] = []
    if not allowed.own_only:
        moved_ensemble = replace(request.ensemble, exclude_peers=tuple(excluded_peers))
        offers = _preview_move_offers(request.owner, moved_ensemble, list(origins), allowed)
    if target and not offers:
        offers = [RemoteOffer(name, target.site, target.name, None) for name in origins]
    require_allowed_sites(allowed, offers, hint="choose a machine of this site")


def _preview_move_offers(
    owner: Identity, ensemble: Ensemble, node_names: Sequence[str], allowed: AllowedSites
) -> list[RemoteOffer]:
    """Return the offers that would win if these ensemble nodes moved; empty if the allowed sites suffice."""
    bids, _ = collect_preview_bids(
        RequestedEnsemble.from_ensemble(ensemble, node_names), None, owner=owner, ahead=NOBODY_AHEAD
    )
    allowed_bids, _ = partition_allowed_bids(allowed, bids)
    _, conflicts = choose_winning_bids(ensemble, node_names, allowed_bids, {})
    if conflicts is None:
        return []
    winners, _ = choose_winning_bids(ensemble, node_names, bids, {})
    return [to_remote_offer(winner) for winner in winners.values()]


def require_price_approval(
    request: AdmissionRequest,
    requester: Identity,
    *,
    agreed: bool,
    concurrency: int = 1,
    compute_quote: Callable[[], PriceQuote] | None = None,
) -> None:
    """Raise Refusal if the hourly price exceeds the requester's or the owner's limit.

    `agreed` overrides the requester's own limit, but never that of another owner. If no limit applies, no placement
    is planned and clients need not send the `Agreed` field. A caller that can price the change more exactly passes
    `compute_quote`, which replaces the plan.
    """
    requester_limit = None if agreed else find_price_limit(requester)
    owner_limit = None if requester.pk == request.owner.pk else find_price_limit(request.owner)
    if requester_limit is None and owner_limit is None:
        return
    current_price = sum_hourly_price(request.deployment) if request.deployment else HourlyTotal()
    if compute_quote is not None:
        quote = compute_quote()
    else:
        quote = _quote_price(request, requester_limit, concurrency, current_price)

    if owner_limit is not None:
        if quote.price is None:
            # A workload that cannot be placed now may be placed a moment later, at any price.
            raise _build_owner_limit_refusal(request.owner, NOT_PLACED)
        if quote.price.is_above_limit(owner_limit) and quote.price.exceeds(current_price):
            raise _build_owner_limit_refusal(request.owner, f"it would cost {quote.price.words}")
    if requester_limit is not None and quote.approval_reason:
        raise Refusal(ABOVE_LIMIT, quote.approval_reason, status=409, hint=AGREE)


def _build_owner_limit_refusal(owner: Identity, cost_description: str) -> Refusal:
    detail = f"{cost_description}, and {owner} wants to be asked first"
    return Refusal("above_owners_limit", detail, status=403, hint=f"ask {owner} to do it")


def _quote_price(
    request: AdmissionRequest, limit: Money | None, concurrency: int, current_price: HourlyTotal
) -> PriceQuote:
    placement = request.plan_placement()
    reason = check_plan_price(limit, placement, concurrency).why
    # Ended allocations return to their machines, even if others are cheaper.
    if not (reason or request.replaces) and limit is not None and current_price.is_above_limit(limit):
        reason = f"it cost {current_price.words} the last time; {describe_price_limit(limit)}"
    return PriceQuote(placement.price if placement.placeable else None, reason)


def require_allowances(request: AdmissionRequest) -> None:
    """Raise Refusal if the ensemble uses options that no node would allow for its owner."""
    needed_allowances = list_needed_allowances(serialize_ensemble(request.ensemble))
    if needed_allowances and not may_run_elsewhere(request.owner, request.ensemble):
        require_allowed_options(request.ensemble, request.node, request.owner)


def may_run_elsewhere(owner: Identity, ensemble: Ensemble) -> bool:
    """Return whether other nodes or sites may run a part of the ensemble; each checks its allowances when it bids."""
    bid_request = build_ensemble_bid_request(owner, ensemble, derive_deployment_name(ensemble))
    reachable_sites, silent_sites = select_sites_for_bids(bid_request, owner)
    if reachable_sites or (silent_sites and is_p2p_host_up()):
        return True
    return Node.objects.count() > 1


def require_admission(
    request: AdmissionRequest,
    now: datetime,
    *,
    predecessors: Collection[str] = (),
    offers: Sequence[RemoteOffer] = (),
    adds_cost: bool = True,
    holds_quota: bool = False,
    consent_hint: str = "",
) -> None:
    """Raise Refusal unless the owner's rights, consent, budget and quota allow the request.

    Call this in the transaction that stores the change. The quota check locks the owner's row until the commit, so
    that concurrent requests cannot both use the same remaining quota.

    `offers`: the offers of other sites that the workload would accept.
    `adds_cost`: if false, skip the budget check, so that a workload that costs no more than before can continue.
    `holds_quota`: if true, skip the quota check, so that an admitted workload continues under a lowered quota.
    `consent_hint`: the alternative to suggest if one of the sites is not allowed.
    """
    require_mountable_datasets(request.owner, request.ensemble)
    if offers:
        require_allowed_sites(request.load_allowed_sites(), offers, hint=consent_hint)
    if adds_cost:
        require_budget(
            request.owner, request.team_id, now, is_free=lambda: not offers and request.is_local_only()
        )
    if holds_quota:
        return
    require_quota(
        request.owner,
        compute_demand(apply_replica_counts(request.ensemble)),
        without=request.deployment.pk if request.deployment else "",
        succeeds=request.name,
        predecessors=predecessors,
        running_time_s=request.ensemble.max_runtime_s or None,
    )


def require_readmission(
    deployment: Deployment, ended: Iterable[Allocation], now: datetime, predecessors: Collection[str]
) -> None:
    """Raise Refusal unless ended instances may restart on their previous nodes, which involves no new bidding."""
    offers = list_won_remote_offers(deployment, ended)
    require_admission(
        AdmissionRequest.from_deployment(deployment),
        now,
        predecessors=predecessors,
        offers=offers,
        adds_cost=bool(offers) or deployment.status in TERMINAL,
        consent_hint="deploy it again, so that it finds a machine of this site",
    )
