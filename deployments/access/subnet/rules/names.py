"""Merges the names that machines report, and leads the former address of a name to its new machine."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from ipaddress import IPv4Address
from typing import Final

from deployments.access.subnet.rules.parties import NetworkParty, Reports
from deployments.access.subnet.rules.wire import NAMES_MAX, AddressForward, AddressShare, Name

# A forwarded address belongs to nobody, so only the latest ones are kept.
FORMER_MAX: Final = 64
# The shares of each segment, by the id of their member.
Shares = Mapping[str, Mapping[str, AddressShare]]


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
