"""Chooses the subnet of each segment, and shares its addresses out among the members."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, collapse_addresses
from itertools import islice
from random import Random
from typing import Final

from deployments.ensemble.workload.networks import PRIVATE, Network
from deployments.networks.rules.parties import NetworkParty, Reports, SegmentNeed
from deployments.networks.rules.wire import SEGMENTS_MAX, AddressShare, Segment

PREFIX: Final = 22
# A node takes subnets of this size once its engine has no larger ones.
PREFIX_MAX: Final = 24
# After so many refused subnets, the machines are taken to have none in common.
REFUSED_MAX: Final = 32

# An update runs a successor beside each holder, and programs may remember the address before.
RESERVE: Final = 2
# A share never shrinks, so a large one must leave room for machines that come later.
RESERVE_MAX: Final = 24
# Addresses are given in such steps, so that a further copy seldom needs a new plan.
STEP: Final = 8
ADDRESSES_MAX: Final = 1_024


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


def list_share_addresses(share: AddressShare) -> set[IPv4Address]:
    """Return the addresses of a share that this site has made."""
    return {address for part in share.ranges for address in part}


def assign_address_shares(
    segment: Segment,
    parties: Sequence[NetworkParty],
    reports: Reports,
    before: Mapping[str, AddressShare],
    *,
    fixed: Collection[IPv4Address] = (),
    forwarded: Collection[IPv4Address] = (),
) -> dict[str, AddressShare]:
    """Return the share of each party in a segment. A party for which no address is left has none.

    `before` are the shares in the same subnet so far. `fixed` are all fixed addresses of the ensemble. The `forwarded`
    ones belong to nobody.
    """
    needs = {party.id: party.needs[segment.key] for party in parties if segment.key in party.needs}
    if not needs:
        return {}
    network, subnet = next(iter(needs.values())).network, segment.subnet
    gateway = IPv4Address(network.gateway_address) if network.subnet else subnet[1]
    barred = {
        subnet[0],
        subnet[-1],
        gateway,
        *fixed,
        *(fixed_address for need in needs.values() for fixed_address in need.fixed),
    }
    own = {
        key: list_share_addresses(before[key]) - barred - {*forwarded} if key in before else set()
        for key in needs
    }
    assigned = barred.union(*own.values())
    held: dict[str, set[IPv4Address]] = {}
    for key, need in needs.items():
        held[key] = set(iter_held_addresses(segment, key, reports))
        # A machine that ran alone has chosen its addresses itself. A false claim gets no more than a true one could.
        max_kept = max(0, 2 * _compute_padded_share(need) - len(own[key])) if need.holders else 0
        kept = sorted(held[key] - assigned)[:max_kept]
        own[key].update(kept)
        assigned.update(kept)
    free = (
        candidate
        for candidate in _iter_addresses_descending(network, subnet)
        if candidate not in assigned and candidate not in forwarded
    )
    routers = {key: before[key].router for key in needs if key in before and before[key].router in own[key]}
    for key in needs:
        if key not in routers and (address := next(free, None)):
            routers[key] = address
            own[key].add(address)
    # Everybody gets what it needs before anybody gets a reserve.
    for wanted in (_compute_min_share, _compute_padded_share):
        for key in routers:
            own[key].update(islice(free, max(0, wanted(needs[key]) - len(own[key]))))
    return {
        key: AddressShare(
            segment=segment.key, ranges=_collapse_ranges(own[key] | needs[key].fixed), router=router
        )
        for key, router in routers.items()
    }


def iter_held_addresses(segment: Segment, member: str, reports: Reports) -> Iterator[IPv4Address]:
    """Yield the addresses that a member says it uses in a segment."""
    for holding in reports[member].holdings if member in reports else ():
        if holding.segment == segment:
            yield from (address for address in holding.addresses if address in segment.subnet)


def _compute_min_share(need: SegmentNeed) -> int:
    return min(need.holders + 1, ADDRESSES_MAX)


def _compute_padded_share(need: SegmentNeed) -> int:
    steps = -(-(_compute_min_share(need) + min(RESERVE * need.holders, RESERVE_MAX)) // STEP)
    return min(steps * STEP, ADDRESSES_MAX) if need.holders else 1


def _iter_addresses_descending(network: Network, subnet: IPv4Network) -> Iterator[IPv4Address]:
    """Yield the addresses that nodes give out. A machine without a share begins at the other end."""
    part = IPv4Network(network.ip_range or subnet) if network.subnet else list(subnet.subnets())[1]
    return map(IPv4Address, range(int(part[-1]), int(part[0]) - 1, -1))


def _collapse_ranges(addresses: Iterable[IPv4Address]) -> tuple[IPv4Network, ...]:
    return tuple(collapse_addresses(map(IPv4Network, addresses)))[:ADDRESSES_MAX]
