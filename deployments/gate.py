"""Budget, quota, consent, price limit and allowances, for all work that begins, grows or changes its site.

The gate has two moments. `ask` has the questions that a person can answer. It plans, which may wait for other sites, so
it comes before the transaction. `admit` decides in the transaction that stores the wish, and again in that of a commit.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from capabilities.models import Identity, Team
from capabilities.rules.refusal import Refusal
from deployments.billing.cost.services.budgets import demand_budget
from deployments.given import Given
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.models import Allocation, Deployment
from deployments.placement.bids.rules.request import Requested
from deployments.placement.bids.services.bidding import demand_of
from deployments.placement.bids.services.rounds import sites_to_ask
from deployments.placement.consent.rules import AllowedSites, Machines, Offered, consent_refusal
from deployments.placement.consent.selectors import (
    accepted_by,
    allowed_sites_for,
    cannot_leave,
    demand_allowed,
    offers_won,
)
from deployments.placement.plan.services import Plan, plan, previews, winners_of, within
from deployments.placement.price.services import AGREE, NOT_PLACED, limit_of, question_about, total_of
from deployments.placement.quota.services import enforce
from deployments.placement.services.choice import offer_of
from deployments.rules.confinement import allowances_needed
from deployments.rules.names import name_of
from deployments.rules.states import TERMINAL
from deployments.services.confinement import refuse_forbidden
from deployments.spec.ensemble import Parsed
from deployments.spec.ensemble.copies import with_copies
from deployments.spec.ensemble.document import ensemble_document
from deployments.spec.ensemble.model import Ensemble
from deployments.storage.dataset.selectors import demand_datasets
from deployments.storage.volume.places import request_for
from node.capability.rules.money import ABOVE_LIMIT, HourlyTotal, Money
from node.machine.services.hardware import usage_of
from node.machine.services.ledger import NOBODY_AHEAD
from node.models import Node, Peer
from node.peers.services.host import is_p2p_host_up


@dataclass(frozen=True, slots=True, kw_only=True)
class Work:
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
    def of(cls, deployment: Deployment, ensemble: Ensemble | None = None) -> Work:
        """Return the work of a deployment, with its wanted version or with this ensemble."""
        return cls(
            owner=deployment.owner,
            node=deployment.orchestrator,
            ensemble=with_copies(ensemble or ensemble_in(deployment.version_id), deployment.copies),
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

    def planned(self, *, own_site: bool = False, queue: bool = False) -> Plan:
        """Return where it would run now. This asks for bids that bind nobody."""
        return plan(
            owner=self.owner,
            node=self.node,
            ensemble=Given(Parsed(self.ensemble), ""),
            usage=usage_of(self.node),
            own_site=own_site,
            name=self.name,
            replace_same=self.replaces,
            queue_wanted=queue,
            machines=self.machines,
            team=self.team,
        )

    def allowed_sites(self) -> AllowedSites:
        """Return where it may be placed now."""
        return allowed_sites_for(self.owner, self.machines, self.team_id, self.ensemble)

    def stays_here(self) -> bool:
        """Say whether it has nothing on another site, and can get nothing there."""
        if self.deployment and self.deployment.allocations.exclude(node__site="").exists():
            return False
        return cannot_leave(self.owner, self.machines, self.team_id, self.ensemble)


@dataclass(frozen=True, slots=True)
class Quote:
    """The price for an hour, or None while something has no place. `why` says why the asker has to agree to it."""

    price: HourlyTotal | None
    why: str


def ask(work: Work, *, agreed: bool, queue: bool = False, times: int = 1) -> None:
    """Raise Refusal if the owner of new work has yet to accept a site or a price. So many `times` run at once."""
    ask_consent(work, queue=queue)
    ask_price(work, work.owner, agreed=agreed, times=times)


def ask_consent(work: Work, *, queue: bool) -> None:
    """Raise Refusal if only sites that the owner has not accepted have a place.

    The engine would not use such a site either, but the deployment would fail before anybody was asked.
    """
    if (
        work.machines is not Machines.ACCEPTED
        or not Peer.objects.exclude(did__in=accepted_by(work.owner)).exists()
    ):
        return
    if work.planned(own_site=True, queue=queue).placeable:
        return
    if (made := work.planned(queue=queue)).placeable and made.consent:
        raise consent_refusal(str(work.owner), made.consent)


def ask_consent_to_move(work: Work, origins: Mapping[str, Node], target: Node | None) -> None:
    """Raise Refusal if a move from these machines would end on a site that the work may not use yet."""
    allowed = work.allowed_sites()
    if allowed.allows(target.site) if target else allowed.accepted is None:
        return
    left = () if target else (node.peer_id for node in origins.values())
    there = replace(work.ensemble, exclude_peers=(*work.ensemble.exclude_peers, *left))
    offers = [] if allowed.own_only else _offers_for(work.owner, there, list(origins), allowed)
    if target and not offers:
        offers = [Offered(name, target.site, target.name, None) for name in origins]
    demand_allowed(allowed, offers, instead="choose a machine of this site")


def _offers_for(
    owner: Identity, ensemble: Ensemble, names: Sequence[str], allowed: AllowedSites
) -> list[Offered]:
    """Return the bids that these ensemble nodes would take if they moved; none if the allowed sites suffice."""
    priced, _ = previews(Requested.of(ensemble, names), None, owner=owner, ahead=NOBODY_AHEAD)
    if winners_of(ensemble, names, within(allowed, priced)[0], {})[1] is None:
        return []
    return [offer_of(one) for one in winners_of(ensemble, names, priced, {})[0].values()]


def ask_price(
    work: Work, by: Identity, *, agreed: bool, times: int = 1, quoted: Callable[[], Quote] | None = None
) -> None:
    """Raise Refusal if the price is above a limit. Who asks can agree to more than their own, but not the owner's.

    Without a limit nothing is planned, so the programs of such people need not know the member `Agreed`. `quoted`
    takes the place of the plan for a caller that knows better.
    """
    own = None if agreed else limit_of(by)
    owners = None if by.pk == work.owner.pk else limit_of(work.owner)
    if own is None and owners is None:
        return
    before = total_of(work.deployment) if work.deployment else HourlyTotal()
    quote = quoted() if quoted else _quote(work, own, times, before)
    # Work without a place may get one a moment later, at any price.
    if owners is not None and (
        quote.price is None or (quote.price.is_above_limit(owners) and quote.price.exceeds(before))
    ):
        cost = NOT_PLACED if quote.price is None else f"it would cost {quote.price.words}"
        text = f"{cost}, and {work.owner} wants to be asked first"
        raise Refusal("above_owners_limit", text, status=403, hint=f"ask {work.owner} to do it")
    if own is not None and quote.why:
        raise Refusal(ABOVE_LIMIT, quote.why, status=409, hint=AGREE)


def _quote(work: Work, limit: Money | None, times: int, before: HourlyTotal) -> Quote:
    made = work.planned()
    why = question_about(limit, made, times).why
    # Ended allocations return to their machines, even if others are cheaper.
    if not (why or work.replaces) and limit is not None and before.is_above_limit(limit):
        why = f"it cost {before.words} the last time; your limit is {limit.words} an hour"
    return Quote(made.price if made.placeable else None, why)


def demand_allowances(work: Work) -> None:
    """Raise Refusal if the work has options that no machine would allow to its owner."""
    if allowances_needed(ensemble_document(work.ensemble)) and not others_asked(work.owner, work.ensemble):
        refuse_forbidden(work.ensemble, work.node, work.owner)


def others_asked(owner: Identity, config: Ensemble) -> bool:
    """Return whether other nodes or sites may run a part of the ensemble; each checks its allowances when it bids."""
    asked, silent = sites_to_ask(request_for(owner, config, name_of(config)))
    return bool(asked or (silent and is_p2p_host_up())) or Node.objects.count() > 1


def admit(
    work: Work,
    now: datetime,
    *,
    predecessors: Collection[str] = (),
    offers: Sequence[Offered] = (),
    charged: bool = True,
    counted: bool = False,
    instead: str = "",
) -> None:
    """Raise Refusal unless the owner's rights, consent, budget and quota allow the work. Call this in its transaction.

    `offers` are those of other sites that it takes, and `instead` says what else would work. Work that is not
    `charged` costs no more than it does already, and so goes on when the budget is used up. Work that is
    `counted` has its part of the quota already, and so goes on when that has shrunk.
    """
    demand_datasets(work.owner, work.ensemble)
    if offers:
        demand_allowed(work.allowed_sites(), offers, instead=instead)
    if charged:
        demand_budget(work.owner, work.team_id, now, is_free=lambda: not offers and work.stays_here())
    if counted:
        return
    enforce(
        work.owner,
        demand_of(with_copies(work.ensemble)),
        without=work.deployment.pk if work.deployment else "",
        succeeds=work.name,
        predecessors=predecessors,
        running_time_s=work.ensemble.max_runtime_s or None,
    )


def admit_again(
    deployment: Deployment, ended: Iterable[Allocation], now: datetime, predecessors: Collection[str]
) -> None:
    """Raise Refusal unless ended instances may run again on their machines, to which they return without bids."""
    offers = offers_won(deployment, ended)
    admit(
        Work.of(deployment),
        now,
        predecessors=predecessors,
        offers=offers,
        charged=bool(offers) or deployment.status in TERMINAL,
        instead="deploy it again, so that it finds a machine of this site",
    )
