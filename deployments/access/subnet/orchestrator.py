"""The orchestrator's step for a network: from the instances and the reports to the next plan.

The caller holds the lock of the deployment's row.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from random import SystemRandom
from typing import Any

from pydantic import ValidationError

from capabilities.config.numbers import NUMBERS
from deployments.access.subnet.clients.selectors import Joiners, joiners_of
from deployments.access.subnet.machines import Machine, machines_of
from deployments.access.subnet.rules import planning
from deployments.access.subnet.rules.needs import Candidate, left_out, needs_of, summed
from deployments.access.subnet.rules.parties import Memory, Need, Outage, Party
from deployments.access.subnet.rules.pool import private_pool
from deployments.access.subnet.rules.segments import networks_of
from deployments.access.subnet.rules.wire import MEMBERS_MAX, Plan, Report
from deployments.access.subnet.services import mark, reports_store, routers_set
from deployments.lifecycle.version.selectors import readable
from deployments.models import Deployment, Part, Subnet
from deployments.rules.events import EventKind
from deployments.services.stop import ADVANCE
from deployments.services.timeline import announce, record
from node.models import Node
from node.wake import enqueue_on_commit


@dataclass(frozen=True, slots=True)
class Followed:
    """The outcome of a step."""

    tell: frozenset[str] = frozenset()  # these sites have not got the newest plan
    awaited: str = ""  # new instances wait for this
    timed: bool = False  # the next step may differ without any news


def subnet_follow(deployment: Deployment, now: datetime) -> Followed:
    """Make the network of a deployment what its instances need."""
    machines, joiners = machines_of(deployment), joiners_of(deployment)
    working = {key for key, one in machines.items() if one.live} or set(machines)
    if joiners.host and working <= {deployment.orchestrator.peer_id}:
        joiners = replace(joiners, host=False)  # a machine reaches its own bridges without a router
    subnet = Subnet.objects.filter(pk=deployment.pk).first() if deployment.has_subnet else None
    # A machine that is left out for now may be the first of a network later.
    able = {one.candidate.engine for one in machines.values()} - {""}
    if subnet is None and not joiners and len(able) < 2:
        mark(deployment, has_subnet=False)
        return Followed()
    return _Step(deployment, subnet or Subnet(deployment=deployment), machines, joiners, now).take()


class _Step:
    """One step for a deployment that has a network, or may need one."""

    def __init__(
        self,
        deployment: Deployment,
        subnet: Subnet,
        machines: dict[str, Machine],
        joiners: Joiners,
        now: datetime,
    ) -> None:
        self.deployment, self.subnet, self.joiners, self.now = deployment, subnet, joiners, now
        self.before = subnet.planned if subnet.plan else None
        self.members = {one.id for one in self.before.members} if self.before else set()
        self.memory, self.reports = subnet.remembered, subnet.reported
        self.machines = {key: one for key, one in machines.items() if one.live or key in self.members}
        woken = {
            key: at for key, at in self.memory.woken.items() if now < planning.patience_end(at, self.memory)
        }
        for key, one in self.machines.items():
            # A router outlasts the moment between two attempts. Another site gets none before it is told to start.
            one.live |= one.resuming and key not in self.memory.idle
            if one.live and key in self.memory.idle and one.holds_since is None:
                woken[key] = now
        idle = tuple(sorted(key for key, one in self.machines.items() if not one.live))
        self.memory = self.memory.model_copy(update={"idle": idle, "woken": woken})
        self.lost = set(deployment.parts.exclude(lost_at=None).values_list("site", flat=True))
        self.home = deployment.orchestrator
        self.outside: dict[str, str] = {}

    def take(self) -> Followed:
        parties = self._parties()
        plan, memory = planning.next_plan(
            self._wish(parties), self.reports, self.before, self.memory, self.now, SystemRandom()
        )
        if not self._needed(parties, plan, memory):
            return self._dissolve()
        if not self.memory.helps and planning.needs_help(parties, self.reports, plan, memory, self.now):
            self.memory = self.memory.model_copy(update={"helps": True})
            return self.take()
        held_since = max(filter(None, (one.holds_since for one in self.machines.values())), default=None)
        since = held_since or max(memory.woken.values(), default=self.now)
        lacking = planning.lacking(parties, self.reports, plan, memory, since)
        if self.memory.woken and not lacking:
            self.memory = self.memory.model_copy(update={"woken": {}})
            return self.take()
        troubles = self.outside | planning.troubles_of(parties, self.reports, plan)
        memory = memory.model_copy(update={"outages": self._told(memory.outages, parties)})
        awaited, memory = self._awaited(lacking, memory, held_since)
        routing = {one.id for one in parties if one.routes}
        self._store(plan, memory, troubles, routing)
        here = {key: one.node_id for key, one in self.machines.items() if not one.site}
        here[self.home.peer_id] = self.home.pk
        routers_set(self.deployment, plan, [here[key] for key in routing & here.keys()], self.now)
        timed = bool(awaited or memory.woken) or any(not one.told for one in memory.outages)
        return Followed(self._sites() if plan != self.before else frozenset(), awaited, timed)

    def _parties(self) -> list[Party]:
        """Return the members of the next plan, and note why other machines are not among them."""
        working = sum(one.live for one in self.machines.values())
        if working < 2:
            self.memory = self.memory.model_copy(update={"helps": False})
        home = Candidate(self.home.peer_id, self.home.name, self.home.router_engine)
        # The messages of a whole part have no place for a plan.
        whole = set(self.deployment.parts.filter(whole=True).values_list("site", flat=True))
        candidates = {
            key: replace(one.candidate, engine="") if one.site in whole else one.candidate
            for key, one in sorted(self.machines.items())
        }
        if self.joiners or self.memory.helps:
            candidates.setdefault(home.id, home)
        self.outside = dict(
            left_out(candidates.values(), self.members, MEMBERS_MAX - len(self.joiners.clients))
        )
        found = {
            key: replace(one.party, away=one.away or one.site in self.lost, waking=key in self.memory.woken)
            for key, one in self.machines.items()
            if key not in self.outside
        }
        if home.id in self.outside or not found or not (self.joiners or self.memory.helps):
            if home.id not in self.machines and not self.joiners:
                self.outside.pop(home.id, None)  # nobody has asked for it
            return list(found.values())
        own = found.get(home.id, Party(id=home.id, name=home.name, needs=summed(())))
        everywhere = {key: Need(network) for key, network in networks_of(found.values()).items()}
        needs = (everywhere if self.joiners else {}) | dict(own.needs)
        found[home.id] = replace(own, needs=needs, idle=not working, host=self.joiners.host)
        clients = (
            Party(id=key, needs=everywhere, public_key=public_key if working else None, via=home.id)
            for key, public_key in self.joiners.clients.items()
        )
        return [*found.values(), *clients]

    def _wish(self, parties: Sequence[Party]) -> planning.Wish:
        ensemble = readable(self.deployment.version_id)
        specs = ensemble.allocations.values() if ensemble else ()
        needs = [need for spec in specs for need in needs_of(spec, spec.dns_name or spec.name)]
        return planning.Wish(
            parties=parties,
            pool=private_pool(),
            fixed={address for need in needs for address in need.fixed},
            names={(need.network.key, name) for need in needs for name in need.names},
        )

    def _needed(self, parties: Sequence[Party], plan: Plan, memory: Memory) -> bool:
        """Say whether there is anything to connect. One ensemble node that moves or has a standby talks to nobody."""
        inside = [self.machines[one.id] for one in parties if one.id in self.machines]
        if inside and self.joiners and self.home.peer_id not in self.outside:
            return True
        if len(inside) > 1 and (
            self.before or len({name for one in inside for name in one.ensemble_nodes}) > 1
        ):
            return True
        # The last machine keeps its router while its programs may remember an address of another one.
        own = [part for member in plan.members for share in member.shares for part in share.ranges]
        return bool(inside) and any(not any(one.address in part for part in own) for one in memory.former)

    def _dissolve(self) -> Followed:
        routers_set(self.deployment, None, (), self.now)
        if self.joiners and self.outside:
            self._store(None, Memory(), self.outside, ())
        else:
            Subnet.objects.filter(pk=self.deployment.pk).delete()
            mark(self.deployment, has_subnet=bool(self.joiners))
        return Followed(self._sites() if self.before else frozenset())

    def _sites(self) -> frozenset[str]:
        """Return the sites whose nodes are members, or were so until now."""
        keys = self.members | (self.machines.keys() - self.outside.keys())
        return frozenset(Node.known.filter(peer_id__in=keys).values_list("site", flat=True)) - {""}

    def _store(
        self, plan: Plan | None, memory: Memory, troubles: Mapping[str, str], routing: Collection[str]
    ) -> None:
        for key in sorted(troubles.keys() - self.subnet.troubles.keys()):
            self._say(EventKind.NOTICE, f"not in the private network: {troubles[key]}")
        values = {
            "plan": plan.model_dump(mode="json") if plan else {},
            "reports": {key: one for key, one in self.subnet.reports.items() if key in routing},
            "memory": memory.model_dump(mode="json"),
            "troubles": dict(troubles),
        }
        if any(getattr(self.subnet, name) != value for name, value in values.items()):
            Subnet.objects.update_or_create(deployment=self.deployment, defaults=values)
            announce(self.deployment)
        mark(self.deployment, has_subnet=True)

    def _told(self, outages: Iterable[Outage], parties: Sequence[Party]) -> tuple[Outage, ...]:
        """Put the outages that last on the timeline, and the end of those that are there."""
        names = {one.id: one.name for one in parties if one.routes}
        known = {(one.left, one.right): one for one in self.memory.outages}
        found = []
        for one in outages:
            if known.pop((one.left, one.right), None) is None:
                self._look_again(NUMBERS.subnet_direct_s)
            tell = not one.told and one.lasts(NUMBERS.subnet_down_s, self.now)
            if tell:
                between = f"{names[one.left]} and {names[one.right]}"
                self._say(EventKind.RECOVERY, f"no way between {between} since {one.since:%H:%M:%S} UTC")
            found.append(one.model_copy(update={"told": True}) if tell else one)
        for one in known.values():
            if one.told and {one.left, one.right} <= names.keys():
                self._say(
                    EventKind.RECOVERY, f"{names[one.left]} and {names[one.right]} reach each other again"
                )
        return tuple(found)

    def _awaited(self, lacking: str, memory: Memory, since: datetime | None) -> tuple[str, Memory]:
        """Return what new instances still wait for. After some time they start without it."""
        if not lacking or since is None or memory.hurried == self.deployment.attempt:
            return "", memory
        until = planning.patience_end(since, memory)
        if self.deployment.running_at is None:  # the wait must leave time for the start
            until = min(until, since + (self.deployment.deadline_at - since) / 2)
        if self.now < until:
            return lacking, memory
        self._say(EventKind.NOTICE, f"starting without the whole private network: {lacking}")
        return "", memory.model_copy(update={"hurried": self.deployment.attempt})

    def _look_again(self, after_s: float) -> None:
        enqueue_on_commit(ADVANCE, self.deployment.pk, queue="orchestrator", after_s=after_s)

    def _say(self, kind: EventKind, text: str) -> None:
        record(self.deployment, kind, text[:1000])


def plan_for(part: Part) -> dict[str, Any] | None:
    """Return the plan as it travels to the site of a part; None if that has no member."""
    subnet = Subnet.objects.filter(pk=part.deployment_id).only("plan").first()
    if subnet is None or not subnet.plan:
        return None
    keys = [one.id for one in subnet.planned.members]
    return dict(subnet.plan) if Node.known.filter(site=part.site, peer_id__in=keys).exists() else None


def reports_take(part: Part, documents: Iterable[object]) -> bool:
    """Store what a site reports of its nodes; return whether the plan may have to change. It speaks for no others."""
    reports: dict[str, Report | None] = dict.fromkeys(
        Node.known.filter(site=part.site, allocations__deployment=part.deployment_id).values_list(
            "peer_id", flat=True
        )
    )
    for document in documents:
        with suppress(ValidationError):
            if (report := Report.model_validate(document)).member in reports:
                reports[report.member] = report
    return reports_store(part.deployment, reports)
