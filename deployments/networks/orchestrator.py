"""The orchestrator's step for a network: from the instances and the reports to the next plan.

The caller holds the lock of the deployment's row.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from random import SystemRandom
from typing import Any

from pydantic import ValidationError

from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import Statement
from deployments.models import Deployment, Part, Subnet
from deployments.networks.rules import planning
from deployments.networks.rules.parties import (
    MemberCandidate,
    NetworkParty,
    Outage,
    PlannerState,
    SegmentNeed,
    explain_excluded_machines,
    iter_segment_needs,
    merge_segment_needs,
)
from deployments.networks.rules.pool import read_private_pool
from deployments.networks.rules.segments import collect_party_networks
from deployments.networks.rules.wire import MEMBERS_MAX, NetworkPlan, Report
from deployments.networks.selectors import (
    ExtraMembers,
    SubnetMachine,
    load_extra_members,
    load_subnet_machines,
)
from deployments.networks.services import distribute_network_plan, set_subnet_flag, store_router_reports
from deployments.networks.statements import (
    NetworkLinkLost,
    NetworkLinkRestored,
    OutsidePrivateNetwork,
    PrivateNetworkIncomplete,
)
from deployments.rules.events import FIELD_MAX, EventKind
from deployments.services.stop import ADVANCE_TASK
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.versions.selectors import find_readable_ensemble
from node.models import Node
from node.wake import enqueue_on_commit


@dataclass(frozen=True, slots=True)
class SubnetOutcome:
    """The outcome of a step."""

    tell: frozenset[str] = frozenset()  # these sites have not got the newest plan
    awaited: str = ""  # new instances wait for this
    timed: bool = False  # the next step may differ without any news


def reconcile_subnet(deployment: Deployment, now: datetime) -> SubnetOutcome:
    """Make the network of a deployment what its instances need."""
    machines, joiners = load_subnet_machines(deployment), load_extra_members(deployment)
    working = {key for key, machine in machines.items() if machine.live} or set(machines)
    if joiners.host and working <= {deployment.orchestrator.peer_id}:
        joiners = replace(joiners, host=False)  # a machine reaches its own bridges without a router
    subnet = Subnet.objects.filter(pk=deployment.pk).first() if deployment.has_subnet else None
    # A machine that is left out for now may be the first of a network later.
    engines = {machine.candidate.engine for machine in machines.values()} - {""}
    if subnet is None and not joiners and len(engines) < 2:
        set_subnet_flag(deployment, has_subnet=False)
        return SubnetOutcome()
    return _SubnetReconciler(
        deployment, subnet or Subnet(deployment=deployment), machines, joiners, now
    ).reconcile()


class _SubnetReconciler:
    """One step for a deployment that has a network, or may need one."""

    def __init__(
        self,
        deployment: Deployment,
        subnet: Subnet,
        machines: dict[str, SubnetMachine],
        joiners: ExtraMembers,
        now: datetime,
    ) -> None:
        self.deployment, self.subnet, self.joiners, self.now = deployment, subnet, joiners, now
        self.before = subnet.parsed_plan if subnet.plan else None
        self.members = {member.id for member in self.before.members} if self.before else set()
        self.memory, self.reports = subnet.parsed_memory, subnet.parsed_reports
        self.machines = {
            key: machine for key, machine in machines.items() if machine.live or key in self.members
        }
        woken = {
            key: at
            for key, at in self.memory.woken.items()
            if now < planning.compute_link_deadline(at, self.memory)
        }
        for key, machine in self.machines.items():
            # A router outlasts the moment between two attempts. Another site gets none before it is told to start.
            machine.live |= machine.resuming and key not in self.memory.idle
            if machine.live and key in self.memory.idle and machine.holds_since is None:
                woken[key] = now
        idle = tuple(sorted(key for key, machine in self.machines.items() if not machine.live))
        self.memory = self.memory.model_copy(update={"idle": idle, "woken": woken})
        self.lost = set(deployment.parts.exclude(lost_at=None).values_list("site", flat=True))
        self.home = deployment.orchestrator
        self.outside: dict[str, str] = {}

    def reconcile(self) -> SubnetOutcome:
        parties = self._select_parties()
        plan, memory = planning.compute_network_plan(
            self._build_desired_network(parties),
            self.reports,
            self.before,
            self.memory,
            self.now,
            SystemRandom(),
        )
        if not self._is_network_needed(parties, plan, memory):
            return self._dissolve()
        if not self.memory.helps and planning.needs_orchestrator_relay(
            parties, self.reports, plan, memory, self.now
        ):
            self.memory = self.memory.model_copy(update={"helps": True})
            return self.reconcile()
        held_since = max(
            filter(None, (machine.holds_since for machine in self.machines.values())), default=None
        )
        since = held_since or max(memory.woken.values(), default=self.now)
        wait_reason = planning.explain_network_wait(parties, self.reports, plan, memory, since)
        if self.memory.woken and not wait_reason:
            self.memory = self.memory.model_copy(update={"woken": {}})
            return self.reconcile()
        problems = self.outside | planning.list_member_problems(parties, self.reports, plan)
        memory = memory.model_copy(update={"outages": self._report_outages(memory.outages, parties)})
        awaited, memory = self._decide_wait(wait_reason, memory, held_since)
        routing = {party.id for party in parties if party.has_router}
        self._store(plan, memory, problems, routing)
        here = {key: machine.node_id for key, machine in self.machines.items() if not machine.site}
        here[self.home.peer_id] = self.home.pk
        distribute_network_plan(self.deployment, plan, [here[key] for key in routing & here.keys()], self.now)
        timed = bool(awaited or memory.woken) or any(not outage.told for outage in memory.outages)
        return SubnetOutcome(
            self._list_member_sites() if plan != self.before else frozenset(), awaited, timed
        )

    def _select_parties(self) -> list[NetworkParty]:
        """Return the members of the next plan, and note why other machines are not among them."""
        working = sum(machine.live for machine in self.machines.values())
        if working < 2:
            self.memory = self.memory.model_copy(update={"helps": False})
        home = MemberCandidate(self.home.peer_id, self.home.name, self.home.router_engine)
        candidates = {key: machine.candidate for key, machine in sorted(self.machines.items())}
        if self.joiners or self.memory.helps:
            candidates.setdefault(home.id, home)
        self.outside = dict(
            explain_excluded_machines(
                candidates.values(), self.members, MEMBERS_MAX - len(self.joiners.clients)
            )
        )
        parties = {
            key: replace(
                machine.party, away=machine.away or machine.site in self.lost, waking=key in self.memory.woken
            )
            for key, machine in self.machines.items()
            if key not in self.outside
        }
        if home.id in self.outside or not parties or not (self.joiners or self.memory.helps):
            if home.id not in self.machines and not self.joiners:
                self.outside.pop(home.id, None)  # nobody has asked for it
            return list(parties.values())
        own = parties.get(home.id, NetworkParty(id=home.id, name=home.name, needs=merge_segment_needs(())))
        everywhere = {
            key: SegmentNeed(network) for key, network in collect_party_networks(parties.values()).items()
        }
        needs = (everywhere if self.joiners else {}) | dict(own.needs)
        parties[home.id] = replace(own, needs=needs, idle=not working, host=self.joiners.host)
        clients = (
            NetworkParty(id=key, needs=everywhere, public_key=public_key if working else None, via=home.id)
            for key, public_key in self.joiners.clients.items()
        )
        return [*parties.values(), *clients]

    def _build_desired_network(self, parties: Sequence[NetworkParty]) -> planning.DesiredNetwork:
        ensemble = find_readable_ensemble(self.deployment.version_id)
        specs = ensemble.allocations.values() if ensemble else ()
        needs = [need for spec in specs for need in iter_segment_needs(spec, spec.dns_name or spec.name)]
        return planning.DesiredNetwork(
            parties=parties,
            pool=read_private_pool(),
            fixed={address for need in needs for address in need.fixed},
            names={(need.network.key, name) for need in needs for name in need.names},
        )

    def _is_network_needed(
        self, parties: Sequence[NetworkParty], plan: NetworkPlan, memory: PlannerState
    ) -> bool:
        """Say whether there is anything to connect. One ensemble node that moves or has a standby talks to nobody."""
        inside = [self.machines[party.id] for party in parties if party.id in self.machines]
        if inside and self.joiners and self.home.peer_id not in self.outside:
            return True
        if len(inside) > 1 and (
            self.before or len({name for machine in inside for name in machine.ensemble_nodes}) > 1
        ):
            return True
        # The last machine keeps its router while its programs may remember an address of another one.
        own = [part for member in plan.members for share in member.shares for part in share.ranges]
        return bool(inside) and any(
            not any(former_name.address in part for part in own) for former_name in memory.former
        )

    def _dissolve(self) -> SubnetOutcome:
        distribute_network_plan(self.deployment, None, (), self.now)
        if self.joiners and self.outside:
            self._store(None, PlannerState(), self.outside, ())
        else:
            Subnet.objects.filter(pk=self.deployment.pk).delete()
            set_subnet_flag(self.deployment, has_subnet=bool(self.joiners))
        return SubnetOutcome(self._list_member_sites() if self.before else frozenset())

    def _list_member_sites(self) -> frozenset[str]:
        """Return the sites whose nodes are members, or were so until now."""
        keys = self.members | (self.machines.keys() - self.outside.keys())
        return frozenset(Node.known.filter(peer_id__in=keys).values_list("site", flat=True)) - {""}

    def _store(
        self,
        plan: NetworkPlan | None,
        memory: PlannerState,
        problems: Mapping[str, str],
        routing: Collection[str],
    ) -> None:
        for key in sorted(problems.keys() - self.subnet.troubles.keys()):
            self._record_event(EventKind.NOTICE, OutsidePrivateNetwork(problems[key][:FIELD_MAX]))
        values = {
            "plan": plan.model_dump(mode="json") if plan else {},
            "reports": {key: report for key, report in self.subnet.reports.items() if key in routing},
            "memory": memory.model_dump(mode="json"),
            "troubles": dict(problems),
        }
        if any(getattr(self.subnet, name) != value for name, value in values.items()):
            Subnet.objects.update_or_create(deployment=self.deployment, defaults=values)
            broadcast_deployment_change(self.deployment)
        set_subnet_flag(self.deployment, has_subnet=True)

    def _report_outages(
        self, outages: Iterable[Outage], parties: Sequence[NetworkParty]
    ) -> tuple[Outage, ...]:
        """Put the outages that last on the timeline, and the end of those that are there."""
        names = {party.id: party.name for party in parties if party.has_router}
        previous = {(outage.left, outage.right): outage for outage in self.memory.outages}
        current = []
        for outage in outages:
            if previous.pop((outage.left, outage.right), None) is None:
                self._schedule_recheck(NUMBERS.subnet_direct_s)
            should_report = not outage.told and outage.has_lasted(NUMBERS.subnet_down_s, self.now)
            if should_report:
                event = NetworkLinkLost(names[outage.left], names[outage.right], outage.since)
                self._record_event(EventKind.RECOVERY, event)
            current.append(outage.model_copy(update={"told": True}) if should_report else outage)
        for outage in previous.values():
            if outage.told and {outage.left, outage.right} <= names.keys():
                self._record_event(
                    EventKind.RECOVERY, NetworkLinkRestored(names[outage.left], names[outage.right])
                )
        return tuple(current)

    def _decide_wait(
        self, wait_reason: str, memory: PlannerState, since: datetime | None
    ) -> tuple[str, PlannerState]:
        """Return what new instances still wait for. After some time they start without it."""
        if not wait_reason or since is None or memory.hurried == self.deployment.attempt:
            return "", memory
        until = planning.compute_link_deadline(since, memory)
        if self.deployment.running_at is None:  # the wait must leave time for the start
            until = min(until, since + (self.deployment.deadline_at - since) / 2)
        if self.now < until:
            return wait_reason, memory
        self._record_event(EventKind.NOTICE, PrivateNetworkIncomplete(wait_reason[:FIELD_MAX]))
        return "", memory.model_copy(update={"hurried": self.deployment.attempt})

    def _schedule_recheck(self, after_s: float) -> None:
        enqueue_on_commit(ADVANCE_TASK, self.deployment.pk, queue="orchestrator", after_s=after_s)

    def _record_event(self, kind: EventKind, event: Statement) -> None:
        record_timeline_event(self.deployment, kind, event)


def find_part_network_plan(part: Part) -> dict[str, Any] | None:
    """Return the plan as it travels to the site of a part; None if that has no member."""
    subnet = Subnet.objects.filter(pk=part.deployment_id).only("plan").first()
    if subnet is None or not subnet.plan:
        return None
    keys = [member.id for member in subnet.parsed_plan.members]
    return dict(subnet.plan) if Node.known.filter(site=part.site, peer_id__in=keys).exists() else None


def accept_site_subnet_reports(part: Part, documents: Iterable[object]) -> bool:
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
    return store_router_reports(part.deployment, reports)
