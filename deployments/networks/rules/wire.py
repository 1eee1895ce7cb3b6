"""The plan of a deployment's private network, and what each machine reports about its part of it.

The orchestrator makes the plan from the reports. Both may come from another site, so every member has bounds.
Members that a later release adds are ignored.
"""

from enum import StrEnum
from ipaddress import IPv4Address, IPv4Network
from typing import Annotated, Final

from pydantic import BaseModel, ConfigDict, Field, PlainSerializer

MTU: Final = 1280
DOMAIN: Final = "internal"
MEMBERS_MAX: Final = 256
SEGMENTS_MAX: Final = 17
NAMES_MAX: Final = 20_000

PublicKey = Annotated[str, Field(pattern=r"^[A-Za-z0-9+/]{43}=$")]
# The peer id of a node, or `client:ID` for a computer that has joined with a WireGuard configuration.
MemberId = Annotated[str, Field(pattern=r"^[A-Za-z0-9:_-]{1,160}$")]
# `Network.key`; the usual network has the empty one.
SegmentKey = Annotated[str, Field(pattern=r"^[A-Za-z0-9._-]{0,40}$")]
DnsName = Annotated[str, Field(pattern=r"^[A-Za-z0-9_][A-Za-z0-9._-]{0,252}$")]
Port = Annotated[int, Field(ge=1, le=65535)]
Sentence = Annotated[str, Field(max_length=500, pattern=r"^[^\x00]*$")]
# Messages between sites have no floats, so this one travels as decimal text.
Milliseconds = Annotated[float, Field(ge=0, le=1e6), PlainSerializer(str, when_used="json")]


class WireValue(BaseModel):
    """A value that travels between machines."""

    model_config = ConfigDict(frozen=True, extra="ignore", defer_build=True)


class Endpoint(WireValue):
    """A UDP port at which a router may be reached."""

    host: IPv4Address
    port: Port


class Name(WireValue):
    """A name in one segment, and an address to which it leads. A name may have several addresses."""

    segment: SegmentKey = ""
    name: DnsName
    address: IPv4Address


class Segment(WireValue):
    """One network of the deployment, with the same subnet on all machines. Nothing passes between two segments."""

    key: SegmentKey = ""
    subnet: IPv4Network


class AddressShare(WireValue):
    """The addresses of a segment that belong to one member. No other member may send from them."""

    segment: SegmentKey = ""
    ranges: tuple[IPv4Network, ...] = Field(max_length=1_024)
    # The address of its router, within `ranges`. A client has no router, and this is its own address.
    router: IPv4Address


class AddressForward(WireValue):
    """An address whose holder has moved to another machine, for programs that have resolved its name only once."""

    old: IPv4Address
    new: IPv4Address


class NetworkMember(WireValue):
    """A machine or a client in the network. It has no key until its router has reported one."""

    id: MemberId
    shares: tuple[AddressShare, ...] = Field((), max_length=SEGMENTS_MAX)
    public_key: PublicKey | None = None
    # The best one comes first: those that it has named, then those under which other members see it.
    endpoints: tuple[Endpoint, ...] = Field((), max_length=8)
    # A client reaches all others through this member, which is its only peer.
    via: MemberId | None = None
    # The machine itself reaches the others, under the address of its router. They do not reach it.
    host: bool = False
    # Its instances start again after an end, and wait on their node until its links are up.
    waits: bool = False


class Relay(WireValue):
    """Two members without a direct way, and the third one that passes their encrypted datagrams on."""

    left: MemberId
    right: MemberId
    by: MemberId


class NetworkPlan(WireValue):
    """The whole network as its orchestrator wants it. All members get the same plan."""

    generation: int = Field(ge=1, lt=2**62)
    segments: tuple[Segment, ...] = Field((), max_length=SEGMENTS_MAX)
    members: tuple[NetworkMember, ...] = Field((), max_length=MEMBERS_MAX)
    names: tuple[Name, ...] = Field((), max_length=NAMES_MAX)
    forwards: tuple[AddressForward, ...] = Field((), max_length=1_024)
    relays: tuple[Relay, ...] = Field((), max_length=1_024)

    def find_member(self, member_id: str) -> NetworkMember | None:
        """Return the member with this id."""
        return next((member for member in self.members if member.id == member_id), None)


class Way(StrEnum):
    """How the packets between two members travel."""

    DIRECT = "direct"
    RELAYED = "relayed"
    NONE = "none"


class Link(WireValue):
    """The way from the reporting member to another one."""

    to: MemberId
    way: Way
    # The sender of that member's last packet. A member behind NAT is known to third ones only by this.
    seen_at: Endpoint | None = None
    round_trip_ms: Milliseconds | None = None


class Holding(WireValue):
    """A segment as it exists on the reporting machine."""

    segment: Segment
    # The addresses of its instances and load balancers there, also of those that have no names yet.
    addresses: tuple[IPv4Address, ...] = Field((), max_length=4_096)


class Report(WireValue):
    """The state of one machine's part of the network. It is complete, so only the newest one matters."""

    member: MemberId
    # The generation of the plan that the machine has carried out.
    generation: int = Field(0, ge=0, lt=2**62)
    holdings: tuple[Holding, ...] = Field((), max_length=SEGMENTS_MAX)
    # Subnets of the plan that collide with a route or a network of the machine.
    taken: tuple[IPv4Network, ...] = Field((), max_length=SEGMENTS_MAX)
    names: tuple[Name, ...] = Field((), max_length=NAMES_MAX)
    public_key: PublicKey | None = None
    endpoints: tuple[Endpoint, ...] = Field((), max_length=8)
    links: tuple[Link, ...] = Field((), max_length=MEMBERS_MAX)
    # The reason for which the machine cannot be a member at all.
    problem: Sentence = ""
