"""Chooses the subnet of each segment. A subnet in which something runs never changes."""

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network
from random import Random
from typing import Final

from deployments.ensemble.workload.networks import PRIVATE, Network
from deployments.networks.rules.parties import NetworkParty, Reports
from deployments.networks.rules.wire import SEGMENTS_MAX, Segment

PREFIX: Final = 22
# A node takes subnets of this size once its engine has no larger ones.
PREFIX_MAX: Final = 24
# After so many refused subnets, the machines are taken to have none in common.
REFUSED_MAX: Final = 32


def is_auto_assignable(subnet: IPv4Network) -> bool:
    """Say whether a node could have chosen a subnet by itself."""
    return PREFIX <= subnet.prefixlen <= PREFIX_MAX and any(map(subnet.subnet_of, PRIVATE))


def collect_party_networks(parties: Iterable[NetworkParty]) -> dict[str, Network]:
    """Return the networks that become segments, by key. The usual one comes first."""
    networks = {key: need.network for party in parties for key, need in party.needs.items()}
    return {key: networks[key] for key in sorted(networks)[:SEGMENTS_MAX]}


def choose_segments(
    parties: Sequence[NetworkParty],
    reports: Reports,
    before: Sequence[Segment],
    refused: Sequence[IPv4Network],
    pool: IPv4Network,
    random: Random,
) -> tuple[tuple[Segment, ...], tuple[IPv4Network, ...]]:
    """Return the segments, and the subnets that were refused so far.

    A segment is missing until each machine that may have its network already has said which subnet that has.
    """
    planned = {segment.key: segment.subnet for segment in before}
    networks, refusals = collect_party_networks(parties), list(refused)
    chosen: dict[str, IPv4Network] = {}
    # The ensemble's own choices come first, then what has a subnet, so that a new segment avoids both.
    for key in sorted(networks, key=lambda key: (not networks[key].subnet, key not in planned)):
        inside = [party for party in parties if key in party.needs and party.via is None]
        current, others = planned.get(key), list(chosen.values())
        held = [
            subnet
            for subnet in _list_used_subnets(key, inside, reports)
            if not any(map(subnet.overlaps, others))
        ]
        if networks[key].subnet:
            wanted: IPv4Network | None = IPv4Network(networks[key].subnet)
        elif held:
            wanted = current if current in held else held[0]
        elif (
            current
            and not any(map(current.overlaps, others))
            and not _must_change(current, inside, reports, refusals)
        ):
            wanted = current
        elif not current and any(
            party.begun and party.has_router and not party.away and party.id not in reports
            for party in inside
        ):
            wanted = None
        else:
            refusals += [current] if current else []
            wanted = _find_free_subnet(pool, [*others, *planned.values(), *refusals], random) or current
        # While an update changes a network, both of its versions may name the same subnet.
        if wanted and not any(map(wanted.overlaps, others)):
            chosen[key] = wanted
    segments = tuple(Segment(key=key, subnet=chosen[key]) for key in sorted(chosen))
    return segments, tuple(dict.fromkeys(refusals))[:REFUSED_MAX]


def _list_used_subnets(key: str, parties: Iterable[NetworkParty], reports: Reports) -> list[IPv4Network]:
    """Return the subnets in which machines have containers of a segment."""
    party_reports = (reports[party.id] for party in parties if party.begun and party.id in reports)
    segments = (
        holding.segment for report in party_reports for holding in report.holdings if holding.addresses
    )
    return [
        segment.subnet for segment in segments if segment.key == key and is_auto_assignable(segment.subnet)
    ]


def _must_change(
    subnet: IPv4Network, parties: Sequence[NetworkParty], reports: Reports, refused: Sequence[IPv4Network]
) -> bool:
    """Say whether a machine cannot have a subnet, and no other one may be using it."""
    refusing = {party.id for party in parties if party.id in reports and subnet in reports[party.id].taken}
    used = any(party.begun and party.has_router and party.id not in refusing for party in parties)
    return bool(refusing) and not used and len(refused) < REFUSED_MAX


def _find_free_subnet(pool: IPv4Network, taken: Sequence[IPv4Network], random: Random) -> IPv4Network | None:
    prefix = max(PREFIX, pool.prefixlen)
    count, size = 1 << (prefix - pool.prefixlen), 1 << (pool.max_prefixlen - prefix)
    offset = random.randrange(count)
    subnets = (IPv4Network((int(pool[0]) + (offset + step) % count * size, prefix)) for step in range(count))
    return next((subnet for subnet in subnets if not any(map(subnet.overlaps, taken))), None)
