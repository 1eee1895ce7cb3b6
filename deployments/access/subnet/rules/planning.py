"""The next plan of a network, from its parties and their reports. The same input gives the same plan again."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from ipaddress import IPv4Address, IPv4Network
from random import Random
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.access.subnet.rules.names import Shares, former_names, forwards_of, names_believed
from deployments.access.subnet.rules.parties import Memory, Party, Reports
from deployments.access.subnet.rules.segments import segments_for
from deployments.access.subnet.rules.shares import held_in, shares_in
from deployments.access.subnet.rules.ways import UP, Ways
from deployments.access.subnet.rules.wire import Member, Plan, Segment, Share, Way

WAITS_MAX: Final = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Wish:
    """The network that a deployment needs. `fixed` and `names` are of the whole ensemble, placed or not."""

    parties: Sequence[Party]
    pool: IPv4Network
    fixed: Collection[IPv4Address] = ()
    names: Collection[tuple[str, str]] = ()


def next_plan(
    wish: Wish, reports: Reports, before: Plan | None, memory: Memory, now: datetime, random: Random
) -> tuple[Plan, Memory]:
    """Return the plan that follows `before`. Its generation is higher only if it differs."""
    parties = sorted(wish.parties, key=lambda one: one.id)
    reports = {one.id: reports[one.id] for one in parties if one.routes and one.id in reports}
    last = before or Plan(generation=1)
    segments, refused = segments_for(parties, reports, last.segments, memory.refused, wish.pool, random)
    lasting = {one.key for one in segments if one in last.segments}

    def shared(had: Shares, forwarded: Collection[IPv4Address]) -> Shares:
        return {
            one.key: shares_in(one, parties, reports, had[one.key], fixed=wish.fixed, forwarded=forwarded)
            for one in segments
        }

    had = {one.key: _shares_of(last, one) for one in segments}
    held = {address for one in segments for key in reports for address in held_in(one, key, reports)}
    # The address of a machine that has left must not go to another one before its name has moved.
    known = [one for one in (*memory.former, *last.names) if one.segment in lasting]
    orphans = {one.address for one in known if not _kept(one.address, one.segment, had, parties)}
    shares = shared(had, orphans)
    names = names_believed(parties, reports, shares)
    former = former_names(known, names, shares, wish.names)
    forwards = forwards_of(former, names, held | {*wish.fixed})
    if forwards:
        shares = shared(shares, (orphans - held) | {one.old for one in forwards})

    ways = Ways(parties, reports)
    outages = ways.outages(memory.outages, now)
    relays = ways.relays(last.relays, outages, now)
    plan = Plan(
        generation=last.generation,
        segments=segments,
        members=tuple(_member(one, shares, reports, ways) for one in parties),
        names=names,
        forwards=forwards,
        relays=relays,
    )
    if before is not None and plan != before:
        plan = plan.model_copy(update={"generation": before.generation + 1})
    if _shape(plan) != _shape(last):
        memory = memory.model_copy(update={"shaped": plan.generation, "shaped_at": now})
    return plan, memory.model_copy(update={"refused": refused, "former": former, "outages": outages})


def _shares_of(plan: Plan, segment: Segment) -> Mapping[str, Share]:
    """Return the shares that a plan has in a segment with this very subnet."""
    members = plan.members if segment in plan.segments else ()
    return {one.id: share for one in members for share in one.shares if share.segment == segment.key}


def _kept(address: IPv4Address, key: str, had: Shares, parties: Sequence[Party]) -> bool:
    """Say whether an address is in the share of a party that stays in its segment."""
    shares = (had[key].get(one.id) for one in parties if key in one.needs)
    return any(address in part for share in shares if share for part in share.ranges)


def _member(party: Party, shares: Shares, reports: Reports, ways: Ways) -> Member:
    report = reports.get(party.id)
    return Member(
        id=party.id,
        shares=tuple(inside[party.id] for inside in shares.values() if party.id in inside),
        public_key=report.public_key if report else party.public_key,
        endpoints=ways.endpoints_of(party.id) if report else (),
        via=party.via,
        host=party.host,
        waits=party.waking,
    )


def _shape(plan: Plan) -> object:
    return plan.segments, [(one.id, one.shares, one.public_key) for one in plan.members]


def troubles_of(parties: Sequence[Party], reports: Reports, plan: Plan) -> dict[str, str]:
    """Return why machines of a plan cannot be in all of their segments, by the id of the member."""
    found = {}
    for party in (one for one in parties if one.routes):
        report, member = reports.get(party.id), plan.member(party.id)
        shares = member.shares if member else ()
        sizes = {one.segment: sum(part.num_addresses for part in one.ranges) for one in shares}
        for segment in (one for one in plan.segments if one.key in party.needs):
            short = sizes.get(segment.key, 0) <= party.needs[segment.key].holders
            if report and segment.subnet in report.taken:
                found[party.id] = f"{party.name} cannot have the subnet {segment.subnet}"
            elif short and sum(segment.key in one.needs for one in parties) > 1:
                found[party.id] = f"the subnet {segment.subnet} has too few addresses left for {party.name}"
        if report and report.problem:
            found[party.id] = f"{party.name}: {report.problem}"
    return found


def patience_end(since: datetime, memory: Memory) -> datetime:
    """Return when a wait for the links ends. It begins anew with each step of the network, up to a limit."""
    wait = timedelta(seconds=NUMBERS.subnet_wait_s)
    return min(max(since, memory.shaped_at or since) + wait, since + WAITS_MAX * wait)


def lacking(parties: Sequence[Party], reports: Reports, plan: Plan, memory: Memory, since: datetime) -> str:
    """Return what instances that are about to start have to wait for; "" if waiting gains them nothing.

    They wait `since` then. A link that had long been down by then does not count.
    """
    troubled, ways = troubles_of(parties, reports, plan), Ways(parties, reports)
    able = [one for one in parties if one.routes and not one.away and one.id not in troubled]
    hopeless = {(one.left, one.right) for one in memory.outages if one.lasts(NUMBERS.subnet_wait_s, since)}
    for party in (one for one in able if one.holding or one.waking):
        others = [one for one in able if one is not party]
        others = [one for one in others if tuple(sorted((party.id, one.id))) not in hopeless]
        for one in (*others, party):
            report = reports.get(one.id)
            if report is None or not report.public_key or report.generation < memory.shaped:
                return f"the router on {one.name} is not ready"
        for other in others:
            if UP.isdisjoint(ways.between(party.id, other.id)):
                return f"{party.name} has no way to {other.name}"
    return ""


def needs_help(parties: Sequence[Party], reports: Reports, plan: Plan, memory: Memory, now: datetime) -> bool:
    """Say whether two machines both try in vain, and no third member relays for them."""
    ways, relayed = Ways(parties, reports), {(one.left, one.right) for one in plan.relays}
    return any(
        ways.between(one.left, one.right) == [Way.NONE] * 2 and (one.left, one.right) not in relayed
        for one in memory.outages
        if one.lasts(NUMBERS.subnet_direct_s, now)
    )
