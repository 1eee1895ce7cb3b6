"""The contract that covers a piece of work: checked at the submission, for each bid, and at the commit."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from django.db.models import Q

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from deployments.billing.cost.rules.contract import MOVING, short
from deployments.models import Allocation, Contract
from deployments.rules.states import ALLOCATION_TERMINAL, Desired
from deployments.spec.ensemble.model import ContractSpec
from node.machine.rules.resources import Resources
from node.machine.rules.succession import NO_PREDECESSORS, Predecessors
from node.peers.selectors.names import get_site_name

LISTED = f"{DMS} contract list shows the contracts of this site"


def lacks(
    contract: Contract,
    wanted: Iterable[Resources],
    giving_way: Predecessors = NO_PREDECESSORS,
    *,
    empty: bool = False,
) -> str:
    """Return why a contract has no room for these instances; empty if it has. With `empty`, nothing else counts."""
    rows = Allocation.objects.filter(contract=contract).exclude(status__in=ALLOCATION_TERMINAL)
    rows = rows.none() if empty else rows.exclude(desired=Desired.RETIRE).order_by()
    going = Q(deployment__in=giving_way.ids) | Q(pk__in=giving_way.outdated)
    held, leaving = (
        map(Resources.parse, one.values_list("granted", flat=True))
        for one in (rows.exclude(going), rows.filter(going))
    )
    return contract.paper.terms.resource_configuration.lacks(wanted, held, leaving)


def _reason(fault: str, message: str, path: str = "contracts", hint: str = LISTED) -> Reason:
    return Reason(f"contract_{fault}", message, path, hint=hint)


def _refused(reasons: Sequence[Reason]) -> Refusal:
    first = reasons[0]
    return Refusal(first.check, first.message, status=409, hint=first.hint, reasons=tuple(reasons))


def _closed(contract: Contract, now: datetime, path: str = "contracts") -> Reason | None:
    closed = contract.paper.closed(now)
    return closed and _reason(closed[0], f"{contract} {closed[1]}", path)


def _used_up(contract: Contract, why: str) -> Reason:
    hint = "ask for less, stop other work under it, or wait in the queue"
    return _reason("used_up", f"{contract} is used up: {why}", hint=hint)


def demand_contracts(named: Mapping[str, ContractSpec], now: datetime) -> None:
    """Raise Refusal unless this site may deploy under each contract that an ensemble names, now or later on."""
    rows = Contract.objects.in_bulk([spec.did for spec in named.values()]) if named else {}
    reasons, waiting = list[Reason](), list[Reason]()
    for name, spec in named.items():
        row, path = rows.get(spec.did), f"contracts.{name}"
        if row is None or row.given:
            reasons.append(
                _reason("foreign", f"this site is not the requestor of contract {short(spec.did)}", path)
            )
            continue
        provider, requestor = row.paper.parties
        if spec.host not in ("", provider, requestor):
            why, hint = "a third party as host of a contract is not supported", "leave `host` out"
            reasons.append(_reason("unsupported", why, f"{path}.host", hint))
        for member, said, party in (
            ("provider", spec.provider, provider),
            ("requestor", spec.requestor, requestor),
        ):
            if said not in ("", party):
                reasons.append(_reason("foreign", f"the {member} of {row} is {party}", f"{path}.{member}"))
        if closed := _closed(row, now, path):
            (waiting if closed.check == "contract_not_begun" else reasons).append(closed)
    # An ensemble may name the contract that follows the present one.
    if reasons or (waiting and len(waiting) == len(named)):
        raise _refused(reasons or waiting)


def demand_room_under(
    dids: Collection[str], wanted: Sequence[Resources], giving_way: Predecessors, *, empty: bool
) -> None:
    """Raise Refusal if all this work has to run under one contract, which has no room for it."""
    if len(dids) == 1:
        contract = Contract.objects.get(pk__in=dids)
        if why := lacks(contract, wanted, giving_way, empty=empty):
            raise _refused([_used_up(contract, why)])


def demand_cover(did: str, wanted: Sequence[Resources], giving_way: Predecessors, now: datetime) -> None:
    """At a provider's commit, raise Refusal unless the contract of a bid still takes these instances."""
    contract = Contract.objects.select_for_update(no_key=True).get(pk=did)
    if closed := _closed(contract, now):
        raise _refused([closed])
    if why := lacks(contract, wanted, giving_way):
        raise _refused([_used_up(contract, why)])


def _elsewhere(contracts: Iterable[Contract], now: datetime) -> Reason | None:
    """Return why work does not run on this site. It also waits for a contract that follows the one which it leaves."""
    for row in contracts:
        if not (_closed(row, now) and _closed(row, now + MOVING)):
            why = f"the ensemble runs under {row}, on {get_site_name(row.site)}"
            return _reason("elsewhere", why, hint="pin the node with `peer`, or leave `contracts` out")
    return None


@dataclass(slots=True)
class Cover:
    """The contracts of a bid request, as a node of this site sees them.

    `contract`: the one under which the node bids. `against`: why it bids for nothing. `elsewhere`: the work is this
    site's own, and belongs on the provider of a contract unless it is pinned here.
    """

    contract: Contract | None = None
    against: Reason | None = None
    elsewhere: Reason | None = None
    _taken: list[Resources] = field(default_factory=list)

    @classmethod
    def of(cls, owner: Identity, dids: Collection[str], now: datetime) -> Cover:
        """Return the cover for a request. Contracts that this site does not have are those with other providers."""
        rows = list(Contract.objects.filter(pk__in=dids).order_by("ends_at", "pk")) if dids else []
        given = owner.kind == Identity.Kind.PEER
        rows = [row for row in rows if row.given == given]
        if not given:
            return cls(elsewhere=_elsewhere(rows, now))
        usable = [row for row in rows if row.site == owner.did and _closed(row, now) is None]
        if usable or not rows:
            return cls(contract=next(iter(usable), None))
        own = next((row for row in reversed(rows) if row.site == owner.did), None)
        foreign = _reason("foreign", f"{rows[0]} is with another site than {owner}")
        return cls(against=_closed(own, now) if own else foreign)

    def reasons(
        self, parts: Sequence[Resources], giving_way: Predecessors, *, pinned: bool, empty: bool
    ) -> list[Reason]:
        """Return why the contracts keep an ensemble node from this node, beside those that it has taken."""
        if self.contract and (why := lacks(self.contract, [*self._taken, *parts], giving_way, empty=empty)):
            return [_used_up(self.contract, why)]
        return [one for one in (self.against, None if pinned else self.elsewhere) if one]

    def take(self, parts: Sequence[Resources]) -> None:
        """Count an ensemble node as taken, for the checks that follow."""
        self._taken += parts


class Providers:
    """The sites with which the ensemble of a bid request of this site has contracts."""

    def __init__(self, dids: Collection[str]) -> None:
        # An ensemble of an earlier release may name contracts that never existed.
        rows = Contract.objects.filter(pk__in=dids, given=False).values_list("pk", "site") if dids else ()
        self._sites = dict(rows)

    def bars(self, site: str, *, pinned: bool) -> str:
        """Return why a site may not run an ensemble node; empty if it may."""
        barred = self._sites and not pinned and site not in self._sites.values()
        return "the ensemble names contracts, and none is with this site" if barred else ""

    def bars_bid(self, site: str, contract: str, *, pinned: bool) -> str:
        """Return why the bid of a site, which names this contract or none, does not count; empty if it does."""
        if (contract or site in self._sites.values()) and self._sites.get(contract) != site:
            return "its bid is not under a contract that the ensemble names"
        return self.bars(site, pinned=pinned)
