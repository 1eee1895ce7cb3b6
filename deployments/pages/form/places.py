"""The sizes and the machines that the form offers, each with whether the work fits there and at what price."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from deployments.pages.form.rules import Fit, Size
from deployments.placement.bids.rules.request import Requested
from deployments.placement.bids.services.rounds import own_nodes, sites_to_ask
from deployments.placement.plan.services import Plan
from deployments.placement.services.choice import Priced, price_offered
from deployments.rules.reasons import PASSING, Line, sentence
from node.capability.rules.money import HourlyTotal, Money
from node.machine.services.ledger import ledger
from node.models import Node, Peer
from node.pages.rules.formats import format_core_number, format_count, format_gib
from node.peers.selectors.names import SiteNames
from node.peers.services.remote_nodes import choose_remote_node_name, map_peer_signing_keys


@dataclass(frozen=True, slots=True)
class SizeOffer:
    """A size with the number of machines on which it fits now, and the lowest price there."""

    size: Size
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


def fit_of(made: Plan, *, complete: bool) -> Fit:
    """Return whether the work of a plan fits. `complete`: all sites that could run it were asked."""
    if made.trial.forbidden:
        return Fit.OVER_QUOTA
    if made.placeable:
        return Fit.NOW
    if not complete:
        return Fit.ASKING
    return Fit.WAITS if made.would_queue else Fit.NOWHERE


def size_offer(size: Size, made: Plan | None, *, complete: bool) -> SizeOffer:
    """Return what the plan for a size says about it."""
    if made is None:
        return SizeOffer(size)
    bids = (_bids_of(made, peer_id) for peer_id in {one.node.peer_id for one in made.trial.bids})
    # A machine of this site costs its people nothing.
    totals = [
        HourlyTotal.from_prices(price_offered(one) for one in whole if one.node.site)
        for whole in bids
        if whole
    ]
    amounts = [money for total in totals for money in total.amounts]
    # Nothing is said if a machine asks no price, or if the currencies cannot be compared.
    comparable = len(amounts) == len(totals) and len({money.currency for money in amounts}) == 1
    lowest = min(amounts, key=lambda money: money.amount) if comparable else None
    price = (
        f"{'from ' if len(set(amounts)) > 1 else ''}{_hourly([lowest])}" if lowest and lowest.amount else ""
    )
    return SizeOffer(size, fit_of(made, complete=complete), len(totals), price)


def own_places(made: Plan) -> list[MachineChoice]:
    """Return this site's machines for the plan of work that may run anywhere."""
    return [_own(node, made) for node in own_nodes()]


def _own(node: Node, made: Plan) -> MachineChoice:
    view = ledger(node)
    whole, free = view.onboarded.cpu_centicores, view.free.cpu_centicores
    fit, why = _fit_on(made, node.peer_id, node.name)
    return MachineChoice(
        peer_id=node.peer_id,
        name=node.name,
        fit=fit,
        why=why,
        free=_free(f"{format_core_number(free)} of {format_core_number(whole)}", whole, view.free.ram_bytes)
        if whole
        else "",
        used=round(100 * (whole - free) / whole) if whole else None,
    )


def lent_places(made: Plan, unasked: Collection[str]) -> Iterator[MachineChoice]:
    """Yield the machines of the sites that lend to this one, also those that have never run anything for it."""
    lenders, _ = sites_to_ask(Requested.of(made.trial.ensemble))
    sites, known = SiteNames(), dict(Node.known.exclude(site="").values_list("peer_id", "name"))
    silent = {one["peer"]: one["message"] for one in made.trial.lines if one["check"] == "answer"}
    for peer in Peer.objects.filter(did__in=lenders):
        for peer_id in map_peer_signing_keys(peer):
            name = known.get(peer_id) or choose_remote_node_name(peer, peer_id)
            fit, why = (Fit.ASKING, "") if peer.did in unasked else _fit_on(made, peer_id, name)
            if fit is Fit.SILENT:
                why = silent.get(sites.name(peer.did), "")
            bids = _bids_of(made, peer_id)
            spare = bids[0].terms.free if bids else {}
            free = spare.get("cpu_centicores")
            yield MachineChoice(
                peer_id=peer_id,
                name=name,
                owner=sites.name(peer.did),
                fit=fit,
                why=why,
                free="" if free is None else _free(format_core_number(free), free, spare.get("ram_bytes", 0)),
                price=_hourly([price_offered(one) for one in bids]),
            )


def machine_name(peer_id: str) -> str:
    """Return the name of a machine of any site."""
    known = Node.known.filter(peer_id=peer_id).values_list("name", flat=True).first()
    named = (
        choose_remote_node_name(peer, peer_id)
        for peer in Peer.objects.all()
        if peer_id in map_peer_signing_keys(peer)
    )
    return known or next(named, "the machine that you chose")


def _bids_of(made: Plan, peer_id: str) -> list[Priced]:
    """Return the bids of a machine if it can run all of the work; else none."""
    bids = [one for one in made.trial.bids if one.node.peer_id == peer_id and not one.terms.beside]
    return bids if {one.ensemble_node for one in bids} == set(made.trial.ensemble.nodes) else []


def _fit_on(made: Plan, peer_id: str, name: str) -> tuple[Fit, str]:
    if _bids_of(made, peer_id):
        return Fit.NOW, ""
    lines: list[Line] = [one for one in made.trial.lines if one["peer"] == name and one["check"] != "answer"]
    if not lines:
        return Fit.SILENT, ""
    lasting = [one for one in lines if one["passing"] != PASSING]
    return (Fit.NOT_THERE, sentence(lasting[0])) if lasting else (Fit.WAITS, "")


def _free(amount: str, centicores: int, ram_bytes: int) -> str:
    return f"{amount} {'core' if centicores == 100 else 'cores'} · {format_gib(ram_bytes)} GiB free"


def _hourly(prices: Sequence[Money | None]) -> str:
    amounts = HourlyTotal.from_prices(prices).amounts
    return " + ".join(money.words for money in amounts) + ("/h" if any(one.amount for one in amounts) else "")
