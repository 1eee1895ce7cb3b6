"""Merges the names that machines report, and leads the former address of a name to its new machine."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from ipaddress import IPv4Address
from typing import Final

from deployments.access.subnet.rules.parties import Party, Reports
from deployments.access.subnet.rules.wire import NAMES_MAX, Forward, Name, Share

# A forwarded address belongs to nobody, so only the latest ones are kept.
FORMER_MAX: Final = 64
# The shares of each segment, by the id of their member.
Shares = Mapping[str, Mapping[str, Share]]


def holder_of(name: Name, shares: Shares) -> str:
    """Return the member in whose share the address of a name is; "" if it is nobody's."""
    inside = shares.get(name.segment, {}).items()
    return next((key for key, share in inside if any(name.address in part for part in share.ranges)), "")


def names_believed(parties: Iterable[Party], reports: Reports, shares: Shares) -> tuple[Name, ...]:
    """Return the reported names that belong to an allocation of their machine, and lead into its share."""
    found: list[Name] = []
    for party in parties:
        for name in reports[party.id].names if party.id in reports else ():
            share = shares.get(name.segment, {}).get(party.id)
            if (
                share is not None
                and name.name in party.needs[name.segment].names
                and name.address != share.router
                and any(name.address in part for part in share.ranges)
            ):
                found.append(name)
    return tuple(sorted(set(found), key=lambda one: (one.segment, one.name, one.address)))[:NAMES_MAX]


def former_names(
    known: Sequence[Name],
    names: Sequence[Name],
    shares: Shares,
    wanted: Collection[tuple[str, str]],
) -> tuple[Name, ...]:
    """Return the addresses that programs may still remember. `wanted` has the segment and name of each allocation.

    The machine of a name keeps its earlier addresses there alive by itself.
    """
    used = {one.address for one in names}
    holders = {(one.segment, one.name, holder_of(one, shares)) for one in names}
    return tuple(
        one
        for one in dict.fromkeys(known)
        if one.address not in used and (one.segment, one.name) in wanted
        if (one.segment, one.name, holder_of(one, shares)) not in holders
    )[-FORMER_MAX:]


def forwards_of(
    former: Iterable[Name], names: Iterable[Name], held: Collection[IPv4Address]
) -> tuple[Forward, ...]:
    """Return where the former addresses lead, except for those that a machine still `held` for something."""
    present = {(one.segment, one.name): one.address for one in names}
    found = {
        one.address: present[one.segment, one.name]
        for one in former
        if (one.segment, one.name) in present and one.address not in held
    }
    return tuple(Forward(old=old, new=found[old]) for old in sorted(found))
