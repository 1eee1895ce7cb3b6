"""Budget, quota, consent, price limit and allowances, for all work that begins, grows or changes its site.

The gate has two moments. `ask` has the questions that a person can answer. It plans, which may wait for other sites, so
it comes before the transaction. `require_admission` decides in the transaction that stores the wish, and again in
that of a commit.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from capabilities.models import Identity, Team
from capabilities.rules.refusal import Refusal
from deployments.billing.cost.services.budgets import require_budget
from deployments.lifecycle.version.selectors import load_version_ensemble
from deployments.models import Allocation, Deployment
from deployments.placement.bids.rules.request import RequestedEnsemble
from deployments.placement.bids.services.bidding import compute_demand
from deployments.placement.bids.services.rounds import select_sites_for_bids
from deployments.placement.consent.rules import AllowedSites, Machines, RemoteOffer, build_consent_refusal
from deployments.placement.consent.selectors import (
    is_confined_to_site,
    list_accepted_sites,
    list_won_remote_offers,
    require_allowed_sites,
    resolve_allowed_sites,
)
from deployments.placement.plan.services import (
    PlacementPlan,
    choose_winning_bids,
    collect_preview_bids,
    partition_allowed_bids,
    plan_placement,
)
from deployments.placement.price.services import (
    AGREE,
    NOT_PLACED,
    check_plan_price,
    find_price_limit,
    sum_hourly_price,
)
from deployments.placement.quota.services import require_quota
from deployments.placement.services.choice import to_remote_offer
from deployments.rules.confinement import list_needed_allowances
from deployments.rules.names import derive_deployment_name
from deployments.rules.states import TERMINAL
from deployments.services.confinement import require_allowed_options
from deployments.spec.ensemble import EnsembleParseResult
from deployments.spec.ensemble.document import serialize_ensemble
from deployments.spec.ensemble.model import Ensemble
from deployments.spec.ensemble.replica_expansion import apply_replica_counts
from deployments.storage.dataset.selectors import require_mountable_datasets
from deployments.storage.volume.homes import build_ensemble_bid_request
from deployments.submission.submitted_file import SubmittedFile
from node.capability.rules.money import ABOVE_LIMIT, HourlyTotal, Money
from node.machine.services.hardware import usage_of
from node.machine.services.ledger import NOBODY_AHEAD
from node.models import Node, Peer
from node.peers.services.host import is_p2p_host_up


@dataclass(frozen=True, slots=True, kw_only=True)
class AdmissionRequest:
    """An ensemble that is to run for its owner."""

    owner: Identity
    node: Node  # its orchestrator
    ensemble: Ensemble
    name: str = ""
    machines: Machines = Machines.ANY
    team: Team | None = None
    replaces: bool = False  # the room of the owner's deployments with this name counts as its own
    deployment: Deployment | None = None  # None until it is stored

    @classmethod
    def from_deployment(cls, deployment: Deployment, ensemble: Ensemble | None = None) -> AdmissionRequest:
        """Return the work of a deployment, with its wanted version or with this ensemble."""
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
        """The key of its team."""
        return self.team.pk if self.team else None

    def plan_placement(self, *, own_site: bool = False, queue: bool = False) -> PlacementPlan:
        """Return where it would run now. This asks for bids that bind nobody."""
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
        """Return where it may be placed now."""
        return resolve_allowed_sites(self.owner, self.machines, self.team_id, self.ensemble)

    def is_local_only(self) -> bool:
        """Say whether it has nothing on another site, and can get nothing there."""
        if self.deployment and self.deployment.allocations.exclude(node__site="").exists():
            return False
        return is_confined_to_site(self.owner, self.machines, self.team_id, self.ensemble)


@dataclass(frozen=True, slots=True)
class PriceQuote:
    """The price for an hour, or None while something has no place. `why` says why the asker has to agree to it."""

    price: HourlyTotal | None
    why: str


def require_owner_approval(
    work: AdmissionRequest, *, agreed: bool, queue: bool = False, times: int = 1
) -> None:
    """Raise Refusal if the owner of new work has yet to accept a site or a price. So many `times` run at once."""
    require_site_consent(work, queue=queue)
    require_price_approval(work, work.owner, agreed=agreed, times=times)


def require_site_consent(work: AdmissionRequest, *, queue: bool) -> None:
    """Raise Refusal if only sites that the owner has not accepted have a place.

    The engine would not use such a site either, but the deployment would fail before anybody was asked.
    """
    if (
        work.machines is not Machines.ACCEPTED
        or not Peer.objects.exclude(did__in=list_accepted_sites(work.owner)).exists()
    ):
        return
    if work.plan_placement(own_site=True, queue=queue).placeable:
        return
    if (placement := work.plan_placement(queue=queue)).placeable and placement.consent:
        raise build_consent_refusal(str(work.owner), placement.consent)


def require_move_consent(work: AdmissionRequest, origins: Mapping[str, Node], target: Node | None) -> None:
    """Raise Refusal if a move from these machines would end on a site that the work may not use yet."""
    allowed = work.load_allowed_sites()
    if allowed.allows(target.site) if target else allowed.accepted is None:
        return
    origin_peers = () if target else (node.peer_id for node in origins.values())
    moved_ensemble = replace(work.ensemble, exclude_peers=(*work.ensemble.exclude_peers, *origin_peers))
    offers = (
        [] if allowed.own_only else _preview_move_offers(work.owner, moved_ensemble, list(origins), allowed)
    )
    if target and not offers:
        offers = [RemoteOffer(name, target.site, target.name, None) for name in origins]
    require_allowed_sites(allowed, offers, hint="choose a machine of this site")


def _preview_move_offers(
    owner: Identity, ensemble: Ensemble, names: Sequence[str], allowed: AllowedSites
) -> list[RemoteOffer]:
    """Return the bids that these ensemble nodes would take if they moved; none if the allowed sites suffice."""
    priced, _ = collect_preview_bids(
        RequestedEnsemble.from_ensemble(ensemble, names), None, owner=owner, ahead=NOBODY_AHEAD
    )
    if choose_winning_bids(ensemble, names, partition_allowed_bids(allowed, priced)[0], {})[1] is None:
        return []
    return [
        to_remote_offer(winner) for winner in choose_winning_bids(ensemble, names, priced, {})[0].values()
    ]


def require_price_approval(
    work: AdmissionRequest,
    requester: Identity,
    *,
    agreed: bool,
    times: int = 1,
    compute_quote: Callable[[], PriceQuote] | None = None,
) -> None:
    """Raise Refusal if the price is above a limit. Who asks can agree to more than their own, but not the owner's.

    Without a limit nothing is planned, so the programs of such people need not know the member `Agreed`.
    `compute_quote` takes the place of the plan for a caller that knows better.
    """
    requester_limit = None if agreed else find_price_limit(requester)
    owner_limit = None if requester.pk == work.owner.pk else find_price_limit(work.owner)
    if requester_limit is None and owner_limit is None:
        return
    current_price = sum_hourly_price(work.deployment) if work.deployment else HourlyTotal()
    quote = compute_quote() if compute_quote else _quote_price(work, requester_limit, times, current_price)
    # Work without a place may get one a moment later, at any price.
    if owner_limit is not None and (
        quote.price is None
        or (quote.price.is_above_limit(owner_limit) and quote.price.exceeds(current_price))
    ):
        cost = NOT_PLACED if quote.price is None else f"it would cost {quote.price.words}"
        text = f"{cost}, and {work.owner} wants to be asked first"
        raise Refusal("above_owners_limit", text, status=403, hint=f"ask {work.owner} to do it")
    if requester_limit is not None and quote.why:
        raise Refusal(ABOVE_LIMIT, quote.why, status=409, hint=AGREE)


def _quote_price(
    work: AdmissionRequest, limit: Money | None, times: int, current_price: HourlyTotal
) -> PriceQuote:
    placement = work.plan_placement()
    reason = check_plan_price(limit, placement, times).why
    # Ended allocations return to their machines, even if others are cheaper.
    if not (reason or work.replaces) and limit is not None and current_price.is_above_limit(limit):
        reason = f"it cost {current_price.words} the last time; your limit is {limit.words} an hour"
    return PriceQuote(placement.price if placement.placeable else None, reason)


def require_allowances(work: AdmissionRequest) -> None:
    """Raise Refusal if the work has options that no machine would allow to its owner."""
    if list_needed_allowances(serialize_ensemble(work.ensemble)) and not may_run_elsewhere(
        work.owner, work.ensemble
    ):
        require_allowed_options(work.ensemble, work.node, work.owner)


def may_run_elsewhere(owner: Identity, ensemble: Ensemble) -> bool:
    """Return whether other nodes or sites may run a part of the ensemble; each checks its allowances when it bids."""
    reachable, silent = select_sites_for_bids(
        build_ensemble_bid_request(owner, ensemble, derive_deployment_name(ensemble))
    )
    return bool(reachable or (silent and is_p2p_host_up())) or Node.objects.count() > 1


def require_admission(
    work: AdmissionRequest,
    now: datetime,
    *,
    predecessors: Collection[str] = (),
    offers: Sequence[RemoteOffer] = (),
    charged: bool = True,
    counted: bool = False,
    instead: str = "",
) -> None:
    """Raise Refusal unless the owner's rights, consent, budget and quota allow the work. Call this in its transaction.

    `offers` are those of other sites that it takes, and `instead` says what else would work. Work that is not
    `charged` costs no more than it does already, and so goes on when the budget is used up. Work that is
    `counted` has its part of the quota already, and so goes on when that has shrunk.
    """
    require_mountable_datasets(work.owner, work.ensemble)
    if offers:
        require_allowed_sites(work.load_allowed_sites(), offers, hint=instead)
    if charged:
        require_budget(work.owner, work.team_id, now, is_free=lambda: not offers and work.is_local_only())
    if counted:
        return
    require_quota(
        work.owner,
        compute_demand(apply_replica_counts(work.ensemble)),
        without=work.deployment.pk if work.deployment else "",
        succeeds=work.name,
        predecessors=predecessors,
        running_time_s=work.ensemble.max_runtime_s or None,
    )


def require_readmission(
    deployment: Deployment, ended: Iterable[Allocation], now: datetime, predecessors: Collection[str]
) -> None:
    """Raise Refusal unless ended instances may run again on their machines, to which they return without bids."""
    offers = list_won_remote_offers(deployment, ended)
    require_admission(
        AdmissionRequest.from_deployment(deployment),
        now,
        predecessors=predecessors,
        offers=offers,
        charged=bool(offers) or deployment.status in TERMINAL,
        instead="deploy it again, so that it finds a machine of this site",
    )
