"""An orchestrator and two providers in memory, with a record of all that their engines and nodes have done."""

import random
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

from bench.sim.sites.deployment import Deployment
from bench.sim.sites.world import Flaw, Node, World
from deployments.engine.plan import StepPlan
from deployments.engine.subjects import Instance, MachineFacts
from deployments.rules.versions import DesiredAllocation
from deployments.spec.ensemble.model import COMPLETED, STARTED, AllocationSpec, UpdateSpec, VolumeSpec

REPLICAS = ("api-1", "api-2", "api-3")
# The ensemble node of each allocation that a version may have.
NODES = {"db": "shop", "migrate": "shop", "web": "shop", "mail": "post", "cache": "memory"}
NODES |= dict.fromkeys(REPLICAS, "pool")
DATA = VolumeSpec(type="local", src="data", mount_destination="/data")
ROUND_S = 0.3


def wanted(
    name: str,
    *,
    image: str = "1",
    redeploy: bool = True,
    pinned: bool = False,
    policy: UpdateSpec | None = None,
    migrates: bool = False,
    standbys: int = 0,
    keeps_files: bool = False,
) -> DesiredAllocation:
    """Return one allocation of a version. `db` writes to a volume, and `web` depends on it and on `migrate`."""
    needs = {"migrate": ("db",), "web": ("db", "migrate") if migrates else ("db",)}
    spec = AllocationSpec(
        name=name,
        type="task" if name == "migrate" else "service",
        ready_when=COMPLETED if name == "migrate" else STARTED,
        depends_on=needs.get(name, ()),
        volumes=(DATA,) if name == "db" else (),
        copy_of="api" if name in REPLICAS else "",
        update=policy,
    )
    return DesiredAllocation(
        spec=spec,
        node=NODES[name],
        hash=f"{name}:{image}",
        redeploy=redeploy or standbys > 0,
        pinned=pinned and not standbys,
        standbys=standbys,
        bound_to_machine=keeps_files and not (redeploy or standbys),
    )


@dataclass(frozen=True)
class Step:
    """A plan, and the keys of the instances that were really prepared or running when it was made."""

    deployment: Deployment
    plan: StepPlan
    at: float
    prepared: frozenset[str]
    running: frozenset[str]


@dataclass(frozen=True)
class Overlap:
    """An instance that ran while another one started that must not run beside it."""

    deployment: Deployment
    instance: Instance
    starting: Deployment
    lease_kept: bool  # something on its machine could have ended it
    unconfirmed: bool  # its deployment had ended without word of it


class Network(World):
    """`home` orchestrates. Any node that works and takes guests may win a round."""

    up_s = 2.0

    def __init__(self, seed: int) -> None:
        super().__init__(random.Random(seed))
        self.home = self.add_site("home", 3)
        self.add_site("near", 2)
        self.add_site("far", 1)
        self.pins: dict[str, Node] = {}  # by ensemble node
        self.tight: set[Node] = set()  # these have no capacity for two versions
        self.single: set[str] = set()  # the hashes of allocations that never start beside another version
        self.steps: list[Step] = []
        self.overlaps: list[Overlap] = []

    def deployments(self) -> Iterator[Deployment]:
        """Yield the deployments and jobs of all sites."""
        return (deployment for site in self.sites.values() for deployment in site.deployments.values())

    def executions(self) -> Iterator[tuple[Node, Deployment, Instance]]:
        """Yield what really runs."""
        for node in self.nodes.values():
            yield from (
                (node, deployment, deployment.instance(key)) for key, deployment in node.executions.items()
            )

    def bids(
        self,
        deployment: Deployment,
        names: Sequence[str],
        homes: Mapping[str, MachineFacts],
        without: Collection[str],
    ) -> tuple[float, Mapping[str, Node]]:
        able = [
            node
            for node in self.nodes.values()
            if not {node.site.name, node.name} & set(without)
            and self.keeps_bid(deployment.rows.id, node, names)
            and (node.site is self.home or (node.site.reachable and self.home.reachable))
        ]
        if any(self.flaws.get(deployment.rows.version[name].hash) is Flaw.TOO_LARGE for name in names):
            return ROUND_S, {}
        winners = {}
        for name in deployment.rows.list_ensemble_nodes(tuple(names)):
            only = (
                self.nodes[homes[name].id] if name in homes else self._find_required_machine(deployment, name)
            )
            if not (
                bidders := [node for node in able if only in (None, node) and self._admits(deployment, node)]
            ):
                return ROUND_S, {}
            # Most work goes to other sites, where more can go wrong.
            weights = [1 if node.site is self.home else 3 for node in bidders]
            winners[name] = self.chance.choices(bidders, weights)[0]
        return ROUND_S, winners

    def _find_required_machine(self, deployment: Deployment, node: str) -> Node | None:
        """Return the only machine that may bid for an ensemble node."""
        return None if deployment.rows.sought else self.pins.get(node)

    def _admits(self, deployment: Deployment, node: Node) -> bool:
        return True

    def keeps_bid(self, deployment: str, node: Node, names: Sequence[str]) -> bool:
        return node.works and not (node.drained or node.reclaimed)

    def blocked_by(self, deployment: Deployment, instance: Instance) -> tuple[str, ...]:
        rows = deployment.rows
        there = (
            other
            for other in rows.live
            if other.machine.id == instance.machine.id and rows.is_outdated(other)
        )
        names = {
            other.name for other in there if other.name == instance.name or other.name not in rows.version
        }
        return tuple(sorted(names)) if self.nodes[instance.machine.id] in self.tight else ()

    def stepped(self, deployment: Deployment, plan: StepPlan) -> None:
        here = (instance for owner in self.deployments() for instance in owner.rows.live if not instance.site)
        prepared = frozenset(instance.key for instance in here if instance.prepared)
        running = frozenset(key for node in self.nodes.values() for key in node.executions)
        self.steps.append(Step(deployment, plan, self.loop.now, prepared, running))

    def started(self, deployment: Deployment, instance: Instance) -> None:
        for node, other, running in self.executions():
            if self._conflicts(deployment, instance, other, running):
                # The exception of docs/jobs/interruptions.md: a provider has not yet given up a node
                # that it cannot reach.
                kept = node.works or node.site is self.home or (running.fenced and not running.live)
                ended = self.home.deployments[other.rows.id].rows.ended
                self.overlaps.append(Overlap(other, running, deployment, kept, ended))

    def _conflicts(self, starting: Deployment, new: Instance, other: Deployment, running: Instance) -> bool:
        """Return whether `new` must not start beside `running`."""
        if starting.rows.id != other.rows.id:
            return running.name == new.name
        if (
            running.machine.id == new.machine.id
            and running.round < new.round
            and running.name in new.blocked_by
        ):
            return running.hash != getattr(
                self.home.deployments[other.rows.id].rows.version.get(running.name), "hash", ""
            )
        # The former one of two that run side by side may restart.
        later = max(running, new, key=lambda instance: instance.round)
        return running.name == new.name and (running.hash == new.hash or later.hash in self.single)
