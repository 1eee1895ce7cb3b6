"""The sizes and the machines that the form offers, each with whether the work fits there and at what price."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from capabilities.models import Identity
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.services.rounds import list_local_nodes, select_sites_for_bids
from deployments.pages.form.rules import Fit, SizePreset
from deployments.placement.choice import PricedBid, parse_bid_price
from deployments.plans.plan import PlacementPlan
from deployments.rules.reasons import TRANSIENT, ReasonLine, describe_reason
from node.machines.services.ledger import ledger
from node.models import Node, Peer
from node.pages.rules.formats import format_core_number, format_count, format_gib
from node.peers.selectors.machines import map_peer_signing_keys, select_nameable_nodes, select_nameable_sites
from node.peers.selectors.names import SiteNames
from node.peers.services.remote_nodes import choose_remote_node_name
from node.profile.rules.money import HourlyTotal, Money


@dataclass(frozen=True, slots=True)
class SizeOffer:
    """A size with the number of machines on which it fits now, and the lowest price there."""

    size: SizePreset
    fit: Fit | None = None
    machines: int = 0
    price: str = ""

    @property
    def words(self) -> str:
        """Whether it fits, for people."""
        if self.fit is Fit.NOW and self.machines:
            return f"Fits {format_count(self.machines, 'machine')}"
        return self.fit.word if self.fit else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineChoice:
    """A machine that people can choose. `owner` is the name of another site, and empty for this one.

    `used` is the percentage of its cores that others have, if it tells that.
    """

    peer_id: str
    name: str
    owner: str = ""
    fit: Fit
    why: str = ""
    free: str = ""
    used: int | None = None
    price: str = ""


def classify_fit(plan: PlacementPlan, *, complete: bool) -> Fit:
    """Return whether the work of a plan fits. `complete`: all sites that could run it were asked."""
    if plan.trial.forbidden:
        return Fit.OVER_QUOTA
    if plan.placeable:
        return Fit.NOW
    if not complete:
        return Fit.ASKING
    return Fit.WAITS if plan.would_queue else Fit.NOWHERE


def build_size_offer(size: SizePreset, plan: PlacementPlan | None, *, complete: bool) -> SizeOffer:
    """Return what the plan for a size says about it."""
    if plan is None:
        return SizeOffer(size)
    bids = (_list_machine_bids(plan, peer_id) for peer_id in {bid.node.peer_id for bid in plan.trial.bids})
    # A machine of this site costs its people nothing.
    totals = [
        HourlyTotal.from_prices(parse_bid_price(bid) for bid in whole if bid.node.site)
        for whole in bids
        if whole
    ]
    amounts = [money for total in totals for money in total.amounts]
    # Nothing is said if a machine asks no price, or if the currencies cannot be compared.
    comparable = len(amounts) == len(totals) and len({money.currency for money in amounts}) == 1
    lowest = min(amounts, key=lambda money: money.amount) if comparable else None
    price = (
        f"{'from ' if len(set(amounts)) > 1 else ''}{_format_hourly_price([lowest])}"
        if lowest and lowest.amount
        else ""
    )
    return SizeOffer(size, classify_fit(plan, complete=complete), len(totals), price)


def list_own_machine_choices(plan: PlacementPlan) -> list[MachineChoice]:
    """Return this site's machines for the plan of work that may run anywhere."""
    return [_build_own_choice(node, plan) for node in list_local_nodes()]


def _build_own_choice(node: Node, plan: PlacementPlan) -> MachineChoice:
    view = ledger(node)
    whole, free = view.onboarded.cpu_centicores, view.free.cpu_centicores
    fit, reason = _classify_machine_fit(plan, node.peer_id, node.name)
    return MachineChoice(
        peer_id=node.peer_id,
        name=node.name,
        fit=fit,
        why=reason,
        free=_format_free_capacity(
            f"{format_core_number(free)} of {format_core_number(whole)}", whole, view.free.ram_bytes
        )
        if whole
        else "",
        used=round(100 * (whole - free) / whole) if whole else None,
    )


def iter_lent_machine_choices(
    plan: PlacementPlan, owner: Identity, unasked: Collection[str]
) -> Iterator[MachineChoice]:
    """Yield the machines of the sites that lend to this one, also those that have never run anything for it."""
    lenders, _ = select_sites_for_bids(RequestedEnsemble.from_ensemble(plan.trial.ensemble), owner)
    sites, node_names = SiteNames(), dict(Node.known.exclude(site="").values_list("peer_id", "name"))
    silent = {line["peer"]: line["message"] for line in plan.trial.lines if line["check"] == "answer"}
    for peer in Peer.objects.filter(did__in=lenders):
        for peer_id in map_peer_signing_keys(peer):
            name = node_names.get(peer_id) or choose_remote_node_name(peer, peer_id)
            fit, reason = (
                (Fit.ASKING, "") if peer.did in unasked else _classify_machine_fit(plan, peer_id, name)
            )
            if fit is Fit.SILENT:
                reason = silent.get(sites.name(peer.did), "")
            bids = _list_machine_bids(plan, peer_id)
            spare = bids[0].terms.free if bids else {}
            free = spare.get("cpu_centicores")
            yield MachineChoice(
                peer_id=peer_id,
                name=name,
                owner=sites.name(peer.did),
                fit=fit,
                why=reason,
                free=""
                if free is None
                else _format_free_capacity(format_core_number(free), free, spare.get("ram_bytes", 0)),
                price=_format_hourly_price([parse_bid_price(bid) for bid in bids]),
            )


def resolve_machine_name(peer_id: str) -> str:
    """Return the name of a machine of any site."""
    stored_name = select_nameable_nodes().filter(peer_id=peer_id).values_list("name", flat=True).first()
    peer_names = (
        choose_remote_node_name(peer, peer_id)
        for peer in select_nameable_sites()
        if peer_id in map_peer_signing_keys(peer)
    )
    return stored_name or next(peer_names, "the machine that you chose")


def _list_machine_bids(plan: PlacementPlan, peer_id: str) -> list[PricedBid]:
    """Return the bids of a machine if it can run all of the work; else none."""
    bids = [bid for bid in plan.trial.bids if bid.node.peer_id == peer_id and not bid.terms.beside]
    return bids if {bid.ensemble_node for bid in bids} == set(plan.trial.ensemble.nodes) else []


def _classify_machine_fit(plan: PlacementPlan, peer_id: str, name: str) -> tuple[Fit, str]:
    if _list_machine_bids(plan, peer_id):
        return Fit.NOW, ""
    lines: list[ReasonLine] = [
        line for line in plan.trial.lines if line["peer"] == name and line["check"] != "answer"
    ]
    if not lines:
        return Fit.SILENT, ""
    lasting = [line for line in lines if line["passing"] != TRANSIENT]
    return (Fit.NOT_THERE, describe_reason(lasting[0])) if lasting else (Fit.WAITS, "")


def _format_free_capacity(amount: str, centicores: int, ram_bytes: int) -> str:
    return f"{amount} {'core' if centicores == 100 else 'cores'} · {format_gib(ram_bytes)} GiB free"


def _format_hourly_price(prices: Sequence[Money | None]) -> str:
    amounts = HourlyTotal.from_prices(prices).amounts
    return " + ".join(money.words for money in amounts) + (
        "/h" if any(price.amount for price in amounts) else ""
    )
