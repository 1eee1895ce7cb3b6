"""Plans of a private network that pass the checks of their format, and make no sense."""

import base64
import random
from ipaddress import IPv4Address, IPv4Network

from deployments.networks.rules.wire import (
    AddressForward,
    AddressShare,
    Endpoint,
    Name,
    NetworkMember,
    NetworkPlan,
    Relay,
    Segment,
)

ODD_SUBNETS = ("0.0.0.0/0", "127.0.0.0/22", "10.216.0.0/16", "10.217.0.0/22", "224.0.0.0/24")
ODD_HOSTS = ("0.0.0.0", "127.0.0.11", "169.254.9.9", "255.255.255.255", "198.51.100.1")  # noqa: S104
ODD_NAMES = ("web", "WEB", "a..b", "dot.", "x" * 64, "y." * 126, "_srv", "internal", "10.0.0.1")
IDS = ("a", "b", "c", "client:1", "client:2")


def make_contradictory_plan(dice: random.Random, sound: NetworkPlan) -> NetworkPlan:
    """Return a plan that has the segments and the first member of a sound one, and random additions."""
    own = sound.members[0]
    segments = (*sound.segments, Segment(key=dice.choice(("", "odd")), subnet=dice.choice(ODD_SUBNETS)))
    ids = (*IDS, own.id)

    def address(segment: Segment | None = None) -> IPv4Address:
        subnet = (segment or dice.choice(segments)).subnet
        return subnet[dice.choice((0, 1, -1, *range(509, 517), *range(540, 560))) % subnet.num_addresses]

    def share(segment: Segment) -> AddressShare:
        addresses = [address(segment), address(segment), address()]
        ranges = tuple(
            IPv4Network((one, dice.choice((32, 32, 32, 30, 27, 20))), strict=False) for one in addresses
        )
        return AddressShare(segment=segment.key, ranges=ranges, router=dice.choice(addresses))

    def member(member_id: str) -> NetworkMember:
        hosts = (*ODD_HOSTS, address())
        return NetworkMember(
            id=member_id,
            shares=tuple(share(dice.choice(segments)) for _ in range(dice.randrange(5))),
            public_key=base64.b64encode(bytes([dice.randrange(8)]) * 32).decode()[:42]
            + dice.choice(("A=", "B=", "E=")),
            endpoints=tuple(Endpoint(host=dice.choice(hosts), port=9) for _ in range(dice.randrange(4))),
            via=dice.choice(ids) if dice.random() < 0.3 else None,
        )

    return NetworkPlan(
        generation=1,
        segments=segments,
        members=(own, *(member(dice.choice(ids)) for _ in range(7))),
        names=tuple(
            Name(segment=dice.choice(segments).key, name=name, address=address())
            for name in dice.sample(ODD_NAMES, 5)
        ),
        forwards=tuple(AddressForward(old=address(), new=address()) for _ in range(12)),
        relays=tuple(
            Relay(left=dice.choice(ids), right=dice.choice(ids), by=dice.choice(ids)) for _ in range(30)
        ),
    )
