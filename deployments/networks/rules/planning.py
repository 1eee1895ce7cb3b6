"""The next plan of a network, with its links and relays. The same parties and reports give the same plan again."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from ipaddress import IPv4Address, IPv4Network
from itertools import combinations
from random import Random
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.networks.rules.parties import NetworkParty, Outage, PlannerState, Reports
from deployments.networks.rules.segments import assign_address_shares, choose_segments, iter_held_addresses
from deployments.networks.rules.wire import (
    NAMES_MAX,
    AddressForward,
    AddressShare,
    Endpoint,
    Name,
    NetworkMember,
    NetworkPlan,
    Relay,
    Segment,
    Way,
)

WAITS_MAX: Final = 3

# A forwarded address belongs to nobody, so only the latest ones are kept.
FORMER_MAX: Final = 64
# The shares of each segment, by the id of their member.
Shares = Mapping[str, Mapping[str, AddressShare]]

NAMED_MAX, ENDPOINTS_MAX, RELAYS_MAX = 5, 8, 1_024
UP: Final = frozenset({Way.DIRECT, Way.RELAYED})


def find_address_holder(name: Name, shares: Shares) -> str:
    """Return the member in whose share the address of a name is; "" if it is nobody's."""
    inside = shares.get(name.segment, {}).items()
    return next((key for key, share in inside if any(name.address in part for part in share.ranges)), "")


def filter_valid_names(parties: Iterable[NetworkParty], reports: Reports, shares: Shares) -> tuple[Name, ...]:
    """Return the reported names that belong to an allocation of their machine, and lead into its share."""
    valid: list[Name] = []
    for party in parties:
        for name in reports[party.id].names if party.id in reports else ():
            share = shares.get(name.segment, {}).get(party.id)
            if (
                share is not None
                and name.name in party.needs[name.segment].names
                and name.address != share.router
                and any(name.address in part for part in share.ranges)
            ):
                valid.append(name)
    return tuple(sorted(set(valid), key=lambda record: (record.segment, record.name, record.address)))[
        :NAMES_MAX
    ]


def select_former_names(
    previous: Sequence[Name],
    names: Sequence[Name],
    shares: Shares,
    wanted: Collection[tuple[str, str]],
) -> tuple[Name, ...]:
    """Return the addresses that programs may still remember. `wanted` has the segment and name of each allocation.

    The machine of a name keeps its earlier addresses there alive by itself.
    """
    used = {record.address for record in names}
    holders = {(record.segment, record.name, find_address_holder(record, shares)) for record in names}
    return tuple(
        record
        for record in dict.fromkeys(previous)
        if record.address not in used and (record.segment, record.name) in wanted
        if (record.segment, record.name, find_address_holder(record, shares)) not in holders
    )[-FORMER_MAX:]


def build_address_forwards(
    former: Iterable[Name], names: Iterable[Name], held: Collection[IPv4Address]
) -> tuple[AddressForward, ...]:
    """Return where the former addresses lead, except for those that a machine still `held` for something."""
    present = {(record.segment, record.name): record.address for record in names}
    targets = {
        record.address: present[record.segment, record.name]
        for record in former
        if (record.segment, record.name) in present and record.address not in held
    }
    return tuple(AddressForward(old=old, new=targets[old]) for old in sorted(targets))


@dataclass(frozen=True, slots=True, kw_only=True)
class DesiredNetwork:
    """The network that a deployment needs. `fixed` and `names` are of the whole ensemble, placed or not."""

    parties: Sequence[NetworkParty]
    pool: IPv4Network
    fixed: Collection[IPv4Address] = ()
    names: Collection[tuple[str, str]] = ()


def compute_network_plan(
    desired: DesiredNetwork,
    reports: Reports,
    before: NetworkPlan | None,
    memory: PlannerState,
    now: datetime,
    random: Random,
) -> tuple[NetworkPlan, PlannerState]:
    """Return the plan that follows `before`. Its generation is higher only if it differs."""
    parties = sorted(desired.parties, key=lambda party: party.id)
    reports = {party.id: reports[party.id] for party in parties if party.has_router and party.id in reports}
    last = before or NetworkPlan(generation=1)
    segments, refused = choose_segments(parties, reports, last.segments, memory.refused, desired.pool, random)
    lasting = {segment.key for segment in segments if segment in last.segments}

    def assign_shares(previous_shares: Shares, forwarded: Collection[IPv4Address]) -> Shares:
        return {
            segment.key: assign_address_shares(
                segment,
                parties,
                reports,
                previous_shares[segment.key],
                fixed=desired.fixed,
                forwarded=forwarded,
            )
            for segment in segments
        }

    previous_shares = {segment.key: _get_segment_shares(last, segment) for segment in segments}
    held = {
        address
        for segment in segments
        for key in reports
        for address in iter_held_addresses(segment, key, reports)
    }
    # The address of a machine that has left must not go to another one before its name has moved.
    previous_names = [record for record in (*memory.former, *last.names) if record.segment in lasting]
    orphans = {
        record.address
        for record in previous_names
        if not _is_address_retained(record.address, record.segment, previous_shares, parties)
    }
    shares = assign_shares(previous_shares, orphans)
    names = filter_valid_names(parties, reports, shares)
    former = select_former_names(previous_names, names, shares, desired.names)
    forwards = build_address_forwards(former, names, held | {*desired.fixed})
    if forwards:
        shares = assign_shares(shares, (orphans - held) | {forward.old for forward in forwards})

    connectivity = MeshConnectivity(parties, reports)
    outages = connectivity.detect_outages(memory.outages, now)
    relays = connectivity.choose_relays(last.relays, outages, now)
    plan = NetworkPlan(
        generation=last.generation,
        segments=segments,
        members=tuple(_build_member(party, shares, reports, connectivity) for party in parties),
        names=names,
        forwards=forwards,
        relays=relays,
    )
    if before is not None and plan != before:
        plan = plan.model_copy(update={"generation": before.generation + 1})
    if _extract_topology(plan) != _extract_topology(last):
        memory = memory.model_copy(update={"shaped": plan.generation, "shaped_at": now})
    return plan, memory.model_copy(update={"refused": refused, "former": former, "outages": outages})


def _get_segment_shares(plan: NetworkPlan, segment: Segment) -> Mapping[str, AddressShare]:
    """Return the shares that a plan has in a segment with this very subnet."""
    members = plan.members if segment in plan.segments else ()
    return {member.id: share for member in members for share in member.shares if share.segment == segment.key}


def _is_address_retained(
    address: IPv4Address, key: str, previous_shares: Shares, parties: Sequence[NetworkParty]
) -> bool:
    """Say whether an address is in the share of a party that stays in its segment."""
    shares = (previous_shares[key].get(party.id) for party in parties if key in party.needs)
    return any(address in part for share in shares if share for part in share.ranges)


def _build_member(
    party: NetworkParty, shares: Shares, reports: Reports, connectivity: MeshConnectivity
) -> NetworkMember:
    report = reports.get(party.id)
    return NetworkMember(
        id=party.id,
        shares=tuple(inside[party.id] for inside in shares.values() if party.id in inside),
        public_key=report.public_key if report else party.public_key,
        endpoints=connectivity.list_endpoints(party.id) if report else (),
        via=party.via,
        host=party.host,
        waits=party.waking,
    )


def _extract_topology(plan: NetworkPlan) -> object:
    return plan.segments, [(member.id, member.shares, member.public_key) for member in plan.members]


def list_member_problems(
    parties: Sequence[NetworkParty], reports: Reports, plan: NetworkPlan
) -> dict[str, str]:
    """Return why machines of a plan cannot be in all of their segments, by the id of the member."""
    problems = {}
    for party in (party for party in parties if party.has_router):
        report, member = reports.get(party.id), plan.find_member(party.id)
        shares = member.shares if member else ()
        sizes = {share.segment: sum(part.num_addresses for part in share.ranges) for share in shares}
        for segment in (segment for segment in plan.segments if segment.key in party.needs):
            short = sizes.get(segment.key, 0) <= party.needs[segment.key].holders
            if report and segment.subnet in report.taken:
                problems[party.id] = f"{party.name} cannot have the subnet {segment.subnet}"
            elif short and sum(segment.key in other.needs for other in parties) > 1:
                problems[party.id] = (
                    f"the subnet {segment.subnet} has too few addresses left for {party.name}"
                )
        if report and report.problem:
            problems[party.id] = f"{party.name}: {report.problem}"
    return problems


def compute_link_deadline(since: datetime, memory: PlannerState) -> datetime:
    """Return when a wait for the links ends. It begins anew with each step of the network, up to a limit."""
    wait = timedelta(seconds=NUMBERS.subnet_wait_s)
    return min(max(since, memory.shaped_at or since) + wait, since + WAITS_MAX * wait)


def explain_network_wait(
    parties: Sequence[NetworkParty],
    reports: Reports,
    plan: NetworkPlan,
    memory: PlannerState,
    since: datetime,
) -> str:
    """Return what instances that are about to start have to wait for; "" if waiting gains them nothing.

    They wait `since` then. A link that had long been down by then does not count.
    """
    problems, connectivity = list_member_problems(parties, reports, plan), MeshConnectivity(parties, reports)
    able = [party for party in parties if party.has_router and not party.away and party.id not in problems]
    hopeless = {
        (outage.left, outage.right)
        for outage in memory.outages
        if outage.has_lasted(NUMBERS.subnet_wait_s, since)
    }
    for party in (party for party in able if party.holding or party.waking):
        others = [other for other in able if other is not party]
        others = [other for other in others if tuple(sorted((party.id, other.id))) not in hopeless]
        for checked in (*others, party):
            report = reports.get(checked.id)
            if report is None or not report.public_key or report.generation < memory.shaped:
                return f"the router on {checked.name} is not ready"
        for other in others:
            if UP.isdisjoint(connectivity.list_link_modes(party.id, other.id)):
                return f"{party.name} has no way to {other.name}"
    return ""


def needs_orchestrator_relay(
    parties: Sequence[NetworkParty], reports: Reports, plan: NetworkPlan, memory: PlannerState, now: datetime
) -> bool:
    """Say whether two machines both try in vain, and no third member relays for them."""
    connectivity, relayed = (
        MeshConnectivity(parties, reports),
        {(relay.left, relay.right) for relay in plan.relays},
    )
    return any(
        connectivity.list_link_modes(outage.left, outage.right) == [Way.NONE] * 2
        and (outage.left, outage.right) not in relayed
        for outage in memory.outages
        if outage.has_lasted(NUMBERS.subnet_direct_s, now)
    )


def can_be_dialled(endpoint: Endpoint) -> bool:
    """Say whether an endpoint may be that of another machine."""
    host = endpoint.host
    return not (
        host.is_loopback or host.is_link_local or host.is_multicast or host.is_reserved or host.packed[0] == 0
    )


class MeshConnectivity:
    """The links between the machines that have routers, as these have reported them."""

    def __init__(self, parties: Iterable[NetworkParty], reports: Reports) -> None:
        self._parties = {party.id: party for party in parties if party.has_router}
        self._reports = {key: reports[key] for key in sorted(self._parties) if key in reports}
        self._links = {(key, link.to): link for key, report in self._reports.items() for link in report.links}
        self._keyed = [key for key, report in self._reports.items() if report.public_key]

    def list_link_modes(self, left: str, right: str) -> list[Way]:
        """Return what each of two members says of their link. One that has not tried it says nothing."""
        return [self._links[pair].way for pair in ((left, right), (right, left)) if pair in self._links]

    def list_endpoints(self, member: str) -> tuple[Endpoint, ...]:
        """Return the endpoints that a member names, and then those under which the others see it."""
        named = self._reports[member].endpoints[:NAMED_MAX] if member in self._reports else ()
        links = (self._links.get((other, member)) for other in self._keyed)
        seen = (link.seen_at for link in links if link and link.way is Way.DIRECT and link.seen_at)
        return tuple(dict.fromkeys(filter(can_be_dialled, (*named, *seen))))[:ENDPOINTS_MAX]

    def detect_outages(self, before: Iterable[Outage], now: datetime) -> tuple[Outage, ...]:
        """Return the pairs that have no link. A machine that is gone cannot take its last report back."""
        previous = {(outage.left, outage.right): outage for outage in before}
        return tuple(
            previous.get((left, right)) or Outage(left=left, right=right, since=now)
            for left, right in combinations(self._keyed, 2)
            if not (modes := self.list_link_modes(left, right)) or Way.NONE in modes
        )

    def choose_relays(
        self, before: Iterable[Relay], outages: Iterable[Outage], now: datetime
    ) -> tuple[Relay, ...]:
        """Return the relays. One stays until its pair has a direct link, or it does not reach both any more."""
        relays = {
            (relay.left, relay.right): relay
            for relay in before
            if self._can_relay(relay.by, relay.left, relay.right)
            if self.list_link_modes(relay.left, relay.right) != [Way.DIRECT] * 2
        }
        for outage in outages:
            if (outage.left, outage.right) not in relays and outage.has_lasted(NUMBERS.subnet_direct_s, now):
                candidates = [key for key in self._keyed if self._can_relay(key, outage.left, outage.right)]
                load = [relay.by for relay in relays.values()]
                if by := min(candidates, key=load.count, default=None):
                    relays[outage.left, outage.right] = Relay(left=outage.left, right=outage.right, by=by)
        return tuple(relays[pair] for pair in sorted(relays))[:RELAYS_MAX]

    def _can_relay(self, by: str, *ends: str) -> bool:
        if by in ends or not {by, *ends} <= {*self._keyed} or self._parties[by].away:
            return False
        return all({*self.list_link_modes(by, end)} == {Way.DIRECT} for end in ends)
