"""Shares the addresses of a segment out among the members. A member keeps what it has."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, collapse_addresses
from itertools import islice
from typing import Final

from deployments.ensemble.workload.networks import Network
from deployments.networks.rules.parties import NetworkParty, Reports, SegmentNeed
from deployments.networks.rules.wire import AddressShare, Segment

# An update runs a successor beside each holder, and programs may remember the address before.
RESERVE: Final = 2
# A share never shrinks, so a large one must leave room for machines that come later.
RESERVE_MAX: Final = 24
# Addresses are given in such steps, so that a further copy seldom needs a new plan.
STEP: Final = 8
ADDRESSES_MAX: Final = 1_024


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
