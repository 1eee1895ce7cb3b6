"""Shares the addresses of a segment out among the members. A member keeps what it has."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, collapse_addresses
from itertools import islice
from typing import Final

from deployments.access.subnet.rules.parties import Need, Party, Reports
from deployments.access.subnet.rules.wire import Segment, Share
from deployments.spec.ensemble.workload.networks import Network

# An update runs a successor beside each holder, and programs may remember the address before.
RESERVE: Final = 2
# A share never shrinks, so a large one must leave room for machines that come later.
RESERVE_MAX: Final = 24
# Addresses are given in such steps, so that a further copy seldom needs a new plan.
STEP: Final = 8
ADDRESSES_MAX: Final = 1_024


def addresses_in(share: Share) -> set[IPv4Address]:
    """Return the addresses of a share that this site has made."""
    return {address for part in share.ranges for address in part}


def shares_in(
    segment: Segment,
    parties: Sequence[Party],
    reports: Reports,
    before: Mapping[str, Share],
    *,
    fixed: Collection[IPv4Address] = (),
    forwarded: Collection[IPv4Address] = (),
) -> dict[str, Share]:
    """Return the share of each party in a segment. A party for which no address is left has none.

    `before` are the shares in the same subnet so far. `fixed` are all fixed addresses of the ensemble. The `forwarded`
    ones belong to nobody.
    """
    needs = {one.id: one.needs[segment.key] for one in parties if segment.key in one.needs}
    if not needs:
        return {}
    network, subnet = next(iter(needs.values())).network, segment.subnet
    gateway = IPv4Address(network.machine_address) if network.subnet else subnet[1]
    barred = {subnet[0], subnet[-1], gateway, *fixed, *(one for need in needs.values() for one in need.fixed)}
    own = {
        key: addresses_in(before[key]) - barred - {*forwarded} if key in before else set() for key in needs
    }
    given = barred.union(*own.values())
    held: dict[str, set[IPv4Address]] = {}
    for key, need in needs.items():
        held[key] = set(held_in(segment, key, reports))
        # A machine that ran alone has chosen its addresses itself. A false claim gets no more than a true one could.
        room = max(0, 2 * _ample(need) - len(own[key])) if need.holders else 0
        kept = sorted(held[key] - given)[:room]
        own[key].update(kept)
        given.update(kept)
    free = (one for one in _from_the_top(network, subnet) if one not in given and one not in forwarded)
    routers = {key: before[key].router for key in needs if key in before and before[key].router in own[key]}
    for key in needs:
        if key not in routers and (address := next(free, None)):
            routers[key] = address
            own[key].add(address)
    # Everybody gets what it needs before anybody gets a reserve.
    for wanted in (_least, _ample):
        for key in routers:
            own[key].update(islice(free, max(0, wanted(needs[key]) - len(own[key]))))
    return {
        key: Share(segment=segment.key, ranges=_ranges(own[key] | needs[key].fixed), router=router)
        for key, router in routers.items()
    }


def held_in(segment: Segment, member: str, reports: Reports) -> Iterator[IPv4Address]:
    """Yield the addresses that a member says it uses in a segment."""
    for holding in reports[member].holdings if member in reports else ():
        if holding.segment == segment:
            yield from (one for one in holding.addresses if one in segment.subnet)


def _least(need: Need) -> int:
    return min(need.holders + 1, ADDRESSES_MAX)


def _ample(need: Need) -> int:
    steps = -(-(_least(need) + min(RESERVE * need.holders, RESERVE_MAX)) // STEP)
    return min(steps * STEP, ADDRESSES_MAX) if need.holders else 1


def _from_the_top(network: Network, subnet: IPv4Network) -> Iterator[IPv4Address]:
    """Yield the addresses that nodes give out. A machine without a share begins at the other end."""
    part = IPv4Network(network.ip_range or subnet) if network.subnet else list(subnet.subnets())[1]
    return map(IPv4Address, range(int(part[-1]), int(part[0]) - 1, -1))


def _ranges(addresses: Iterable[IPv4Address]) -> tuple[IPv4Network, ...]:
    return tuple(collapse_addresses(map(IPv4Network, addresses)))[:ADDRESSES_MAX]
