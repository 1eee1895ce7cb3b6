"""Chooses the subnet of each segment. A subnet in which something runs never changes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network
from random import Random
from typing import Final

from deployments.access.subnet.rules.parties import Party, Reports
from deployments.access.subnet.rules.wire import SEGMENTS_MAX, Segment
from deployments.spec.ensemble.workload.networks import PRIVATE, Network

PREFIX: Final = 22
# A node takes subnets of this size once its engine has no larger ones.
PREFIX_MAX: Final = 24
# After so many refused subnets, the machines are taken to have none in common.
REFUSED_MAX: Final = 32


def is_usual(subnet: IPv4Network) -> bool:
    """Say whether a node could have chosen a subnet by itself."""
    return PREFIX <= subnet.prefixlen <= PREFIX_MAX and any(map(subnet.subnet_of, PRIVATE))


def networks_of(parties: Iterable[Party]) -> dict[str, Network]:
    """Return the networks that become segments, by key. The usual one comes first."""
    found = {key: need.network for party in parties for key, need in party.needs.items()}
    return {key: found[key] for key in sorted(found)[:SEGMENTS_MAX]}


def segments_for(
    parties: Sequence[Party],
    reports: Reports,
    before: Sequence[Segment],
    refused: Sequence[IPv4Network],
    pool: IPv4Network,
    random: Random,
) -> tuple[tuple[Segment, ...], tuple[IPv4Network, ...]]:
    """Return the segments, and the subnets that were refused so far.

    A segment is missing until each machine that may have its network already has said which subnet that has.
    """
    planned = {one.key: one.subnet for one in before}
    networks, refusals = networks_of(parties), list(refused)
    chosen: dict[str, IPv4Network] = {}
    # The ensemble's own choices come first, then what has a subnet, so that a new segment avoids both.
    for key in sorted(networks, key=lambda key: (not networks[key].subnet, key not in planned)):
        inside = [one for one in parties if key in one.needs and one.via is None]
        now, others = planned.get(key), list(chosen.values())
        held = [one for one in _held(key, inside, reports) if not any(map(one.overlaps, others))]
        if networks[key].subnet:
            wanted: IPv4Network | None = IPv4Network(networks[key].subnet)
        elif held:
            wanted = now if now in held else held[0]
        elif now and not any(map(now.overlaps, others)) and not _must_change(now, inside, reports, refusals):
            wanted = now
        elif not now and any(
            one.begun and one.routes and not one.away and one.id not in reports for one in inside
        ):
            wanted = None
        else:
            refusals += [now] if now else []
            wanted = _free(pool, [*others, *planned.values(), *refusals], random) or now
        # While an update changes a network, both of its versions may name the same subnet.
        if wanted and not any(map(wanted.overlaps, others)):
            chosen[key] = wanted
    segments = tuple(Segment(key=key, subnet=chosen[key]) for key in sorted(chosen))
    return segments, tuple(dict.fromkeys(refusals))[:REFUSED_MAX]


def _held(key: str, parties: Iterable[Party], reports: Reports) -> list[IPv4Network]:
    """Return the subnets in which machines have containers of a segment."""
    told = (reports[one.id] for one in parties if one.begun and one.id in reports)
    found = (one.segment for report in told for one in report.holdings if one.addresses)
    return [one.subnet for one in found if one.key == key and is_usual(one.subnet)]


def _must_change(
    subnet: IPv4Network, parties: Sequence[Party], reports: Reports, refused: Sequence[IPv4Network]
) -> bool:
    """Say whether a machine cannot have a subnet, and no other one may be using it."""
    refusing = {one.id for one in parties if one.id in reports and subnet in reports[one.id].taken}
    used = any(one.begun and one.routes and one.id not in refusing for one in parties)
    return bool(refusing) and not used and len(refused) < REFUSED_MAX


def _free(pool: IPv4Network, taken: Sequence[IPv4Network], random: Random) -> IPv4Network | None:
    prefix = max(PREFIX, pool.prefixlen)
    count, size = 1 << (prefix - pool.prefixlen), 1 << (pool.max_prefixlen - prefix)
    begin = random.randrange(count)
    subnets = (IPv4Network((int(pool[0]) + (begin + step) % count * size, prefix)) for step in range(count))
    return next((one for one in subnets if not any(map(one.overlaps, taken))), None)
