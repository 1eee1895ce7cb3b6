"""Thousands of sites of one machine each. Sampling, costs, matching and the ledger's sums are the product's.

Prices are random. Load, speed and kept promises are equal on all machines.
"""

import random
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal

from bench.sim.asking import Mesh, ask
from bench.sim.sites.deployment import Deployment
from bench.sim.sites.world import Node, World
from bench.sim.uptime import Service
from deployments.engine.subjects import Instance, MachineFacts
from deployments.placement.bids.rules.sampling import compute_lot
from deployments.placement.matching import (
    CostedOffer,
    NodeDemand,
    PlacementProblem,
    Traits,
    compute_cost_terms,
    solve_placement,
)
from node.machine.rules.ledger import LedgerItem, LedgerView, build_ledger_view, list_capacity_gaps
from node.machine.rules.resources import Resources

GIB = 1 << 30
BIDS_WANTED = 5
WAYS = 12


@dataclass(frozen=True, slots=True)
class Provider:
    """What a machine offers. A `liar` bids for everything, and refuses the commit."""

    node: Node
    onboarded: Resources
    price: float
    liar: bool


class Market(World):
    """The providers, and the services by deployment and name. Each service is an ensemble node of its own."""

    def __init__(self, chance: random.Random, nodes: int, *, liars: float, loss: float) -> None:
        super().__init__(chance)
        self.providers = {name: self._provider(name, liars) for name in map("node-{}".format, range(nodes))}
        self.services: dict[tuple[str, str], Service] = {}
        self.rounds = self.answers = 0
        self._listed, mesh = list(self.providers.values()), Mesh(nodes, chance)
        self._ways = [mesh.arrivals(chance.randrange(nodes), chance, loss=loss) for _ in range(WAYS)]

    def _provider(self, name: str, liars: float) -> Provider:
        cores = self.chance.choice((4, 8, 16, 32))
        onboarded = Resources(cores * 100, cores * 2 * GIB, cores * 20 * GIB)
        node = self.add_site(name, 1).nodes[0]
        return Provider(node, onboarded, self.chance.random(), self.chance.random() < liars)

    def bids(
        self,
        deployment: Deployment,
        names: Sequence[str],
        homes: Mapping[str, MachineFacts],
        without: Collection[str],
    ) -> tuple[float, Mapping[str, Node]]:
        """Ask a sample of the providers, and spread the services over the cheapest."""
        key = deployment.rows.id

        def able(number: int) -> bool:
            provider = self._listed[number]
            asked = provider.node.site is not deployment.site and provider.node.site.name not in without
            return (
                asked
                and provider.node.site.reachable
                and any(self._bids_for(provider, key, name) for name in names)
            )

        asked = ask(
            f"{key}/{deployment.rows.round}",
            lambda request: [compute_lot(request, name) for name in self.providers],
            able,
            lambda: self.chance.choice(self._ways),
            self.chance,
            wanted=BIDS_WANTED + len(names) - 1,
            known=len(self.providers),
        )
        self.rounds, self.answers = self.rounds + 1, self.answers + asked.answers
        bidders = [self._listed[number] for number in asked.bidders]
        offers = [
            self._offer(provider, key, name)
            for provider in bidders
            for name in names
            if self._bids_for(provider, key, name)
        ]
        kept = [CostedOffer(instance.node, instance.site) for instance in deployment.rows.active]
        nodes = [*names, *(instance.node for instance in deployment.rows.active)]
        placement = solve_placement(
            PlacementProblem([NodeDemand(name) for name in nodes], offers + kept, spread=True)
        )
        won = names if placement.is_complete else ()
        return asked.took_s, {name: self.providers[placement.providers[name]].node for name in won}

    def keeps_bid(self, deployment: str, node: Node, names: Sequence[str]) -> bool:
        """Say whether the machine still has the room."""
        provider = self.providers[node.site.name]
        return not provider.liar and self._fits(provider, deployment, names)

    def started(self, deployment: Deployment, instance: Instance) -> None:
        """Count the service as running there."""
        self.services[deployment.rows.id, instance.name].started(instance.key, self.loop.now)

    def stopped(self, deployment: Deployment, instance: Instance) -> None:
        """Count the service as no longer running there."""
        self.services[deployment.rows.id, instance.name].stopped(instance.key, self.loop.now)

    def _bids_for(self, provider: Provider, deployment: str, name: str) -> bool:
        return provider.liar or self._fits(provider, deployment, [name])

    def _fits(self, provider: Provider, deployment: str, names: Sequence[str]) -> bool:
        return not list_capacity_gaps(
            self._ledger(provider),
            [LedgerItem(name, self.services[deployment, name].needs) for name in names],
        )

    def _ledger(self, provider: Provider) -> LedgerView:
        jobs = provider.node.site.deployments
        here = ((key, row.name) for key, job in jobs.items() for row in job.rows.live if not row.site)
        return build_ledger_view(provider.onboarded, [], [self.services[service].needs for service in here])

    def _offer(self, provider: Provider, deployment: str, name: str) -> CostedOffer:
        free = max(1, self._ledger(provider).free.cpu_centicores)
        load = min(1.0, self.services[deployment, name].needs.cpu_centicores / free)
        traits = Traits(Decimal(f"{provider.price:.4f}"), 50.0, 0.5, 1.0, None, load)
        return CostedOffer(
            name, provider.node.site.name, sum(compute_cost_terms(traits, Decimal(1)).values())
        )
