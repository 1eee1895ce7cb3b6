"""The contract that covers a piece of work: checked at the submission, for each bid, and at the commit."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from django.db.models import Q

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from deployments.costs.rules.contract import MIGRATION_LEAD, shorten_contract_did
from deployments.ensemble.model import ContractSpec
from deployments.models import Allocation, Contract
from deployments.rules.states import ALLOCATION_TERMINAL, Desired
from node.machines.rules.resources import Resources
from node.machines.rules.succession import NO_PREDECESSORS, Predecessors
from node.peers.selectors.names import get_site_name

LIST_HINT = f"{DMS} costs contract list shows the contracts of this site"


def describe_contract_shortage(
    contract: Contract,
    wanted: Iterable[Resources],
    predecessors: Predecessors = NO_PREDECESSORS,
    *,
    empty: bool = False,
) -> str:
    """Return why a contract has no room for these instances; empty if it has. With `empty`, nothing else counts."""
    rows = Allocation.objects.filter(contract=contract).exclude(status__in=ALLOCATION_TERMINAL)
    rows = rows.none() if empty else rows.exclude(desired=Desired.RETIRE).order_by()
    going = Q(deployment__in=predecessors.ids) | Q(pk__in=predecessors.outdated)
    held, leaving = (
        map(Resources.parse, instances.values_list("granted", flat=True))
        for instances in (rows.exclude(going), rows.filter(going))
    )
    return contract.paper.terms.resource_configuration.describe_shortage(wanted, held, leaving)


def _build_reason(problem: str, message: str, path: str = "contracts", hint: str = LIST_HINT) -> Reason:
    return Reason(f"contract_{problem}", message, path, hint=hint)


def _build_refusal(reasons: Sequence[Reason]) -> Refusal:
    first = reasons[0]
    return Refusal(first.check, first.message, status=409, hint=first.hint, reasons=tuple(reasons))


def _find_closed_reason(contract: Contract, now: datetime, path: str = "contracts") -> Reason | None:
    closed = contract.paper.find_closed_reason(now)
    return closed and _build_reason(closed[0], f"{contract} {closed[1]}", path)


def _build_used_up_reason(contract: Contract, reason: str) -> Reason:
    hint = "ask for less, stop other work under it, or wait in the queue"
    return _build_reason("used_up", f"{contract} is used up: {reason}", hint=hint)


def require_usable_contracts(specs: Mapping[str, ContractSpec], now: datetime) -> None:
    """Raise Refusal unless this site may deploy under each contract that an ensemble names, now or later on."""
    rows = Contract.objects.in_bulk([spec.did for spec in specs.values()]) if specs else {}
    reasons, waiting = list[Reason](), list[Reason]()
    for name, spec in specs.items():
        row, path = rows.get(spec.did), f"contracts.{name}"
        if row is None or row.given:
            reasons.append(
                _build_reason(
                    "foreign",
                    f"this site is not the requestor of contract {shorten_contract_did(spec.did)}",
                    path,
                )
            )
            continue
        provider, requestor = row.paper.parties
        if spec.host not in ("", provider, requestor):
            reason, hint = "a third party as host of a contract is not supported", "leave `host` out"
            reasons.append(_build_reason("unsupported", reason, f"{path}.host", hint))
        for field_name, declared, party in (
            ("provider", spec.provider, provider),
            ("requestor", spec.requestor, requestor),
        ):
            if declared not in ("", party):
                reasons.append(
                    _build_reason("foreign", f"the {field_name} of {row} is {party}", f"{path}.{field_name}")
                )
        if closed := _find_closed_reason(row, now, path):
            (waiting if closed.check == "contract_not_begun" else reasons).append(closed)
    # An ensemble may name the contract that follows the present one.
    if reasons or (waiting and len(waiting) == len(specs)):
        raise _build_refusal(reasons or waiting)


def require_contract_capacity(
    dids: Collection[str], wanted: Sequence[Resources], predecessors: Predecessors, *, empty: bool
) -> None:
    """Raise Refusal if all this work has to run under one contract, which has no room for it."""
    if len(dids) == 1:
        contract = Contract.objects.get(pk__in=dids)
        if reason := describe_contract_shortage(contract, wanted, predecessors, empty=empty):
            raise _build_refusal([_build_used_up_reason(contract, reason)])


def require_contract_coverage(
    did: str, wanted: Sequence[Resources], predecessors: Predecessors, now: datetime
) -> None:
    """At a provider's commit, raise Refusal unless the contract of a bid still takes these instances."""
    contract = Contract.objects.select_for_update(no_key=True).get(pk=did)
    if closed := _find_closed_reason(contract, now):
        raise _build_refusal([closed])
    if reason := describe_contract_shortage(contract, wanted, predecessors):
        raise _build_refusal([_build_used_up_reason(contract, reason)])


def _find_elsewhere_reason(contracts: Iterable[Contract], now: datetime) -> Reason | None:
    """Return why work does not run on this site. It also waits for a contract that follows the one which it leaves."""
    for row in contracts:
        if not (_find_closed_reason(row, now) and _find_closed_reason(row, now + MIGRATION_LEAD)):
            reason = f"the deployment runs under {row}, on {get_site_name(row.site)}"
            return _build_reason(
                "elsewhere", reason, hint="pin the machine with `peer`, or leave `contracts` out"
            )
    return None


@dataclass(slots=True)
class ContractCoverage:
    """The contracts of a bid request, as a node of this site sees them.

    `contract`: the one under which the node bids. `against`: why it bids for nothing. `elsewhere`: the work is this
    site's own, and belongs on the provider of a contract unless it is pinned here.
    """

    contract: Contract | None = None
    against: Reason | None = None
    elsewhere: Reason | None = None
    _taken: list[Resources] = field(default_factory=list)

    @classmethod
    def for_request(cls, owner: Identity, dids: Collection[str], now: datetime) -> ContractCoverage:
        """Return the cover for a request. Contracts that this site does not have are those with other providers."""
        rows = list(Contract.objects.filter(pk__in=dids).order_by("ends_at", "pk")) if dids else []
        as_provider = owner.is_guest
        rows = [row for row in rows if row.given == as_provider]
        if not as_provider:
            return cls(elsewhere=_find_elsewhere_reason(rows, now))
        usable = [row for row in rows if row.site == owner.did and _find_closed_reason(row, now) is None]
        if usable or not rows:
            return cls(contract=next(iter(usable), None))
        own = next((row for row in reversed(rows) if row.site == owner.did), None)
        foreign = _build_reason("foreign", f"{rows[0]} is with another site than {owner}")
        return cls(against=_find_closed_reason(own, now) if own else foreign)

    def list_refusal_reasons(
        self, parts: Sequence[Resources], predecessors: Predecessors, *, pinned: bool, empty: bool
    ) -> list[Reason]:
        """Return why the contracts keep an ensemble node from this node, beside those that it has taken."""
        if self.contract and (
            reason := describe_contract_shortage(
                self.contract, [*self._taken, *parts], predecessors, empty=empty
            )
        ):
            return [_build_used_up_reason(self.contract, reason)]
        return [objection for objection in (self.against, None if pinned else self.elsewhere) if objection]

    def take(self, parts: Sequence[Resources]) -> None:
        """Count an ensemble node as taken, for the checks that follow."""
        self._taken += parts


class ContractProviders:
    """The sites with which the ensemble of a bid request of this site has contracts."""

    def __init__(self, dids: Collection[str]) -> None:
        # An ensemble of an earlier release may name contracts that never existed.
        rows = Contract.objects.filter(pk__in=dids, given=False).values_list("pk", "site") if dids else ()
        self._sites = dict(rows)

    def explain_barred_site(self, site: str, *, pinned: bool) -> str:
        """Return why a site may not run an ensemble node; empty if it may."""
        barred = self._sites and not pinned and site not in self._sites.values()
        return "the deployment names contracts, and none is with this site" if barred else ""

    def explain_barred_bid(self, site: str, contract: str, *, pinned: bool) -> str:
        """Return why the bid of a site, which names this contract or none, does not count; empty if it does."""
        if (contract or site in self._sites.values()) and self._sites.get(contract) != site:
            return "its bid is not under a contract that the deployment names"
        return self.explain_barred_site(site, pinned=pinned)
