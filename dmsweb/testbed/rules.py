"""The names and addresses of everything in a test-bed, and which links between its sites are cut or slow.

Every name begins with `dms-` and six letters that follow from the folder. So the remains of a crashed command can be
found by name, and several test-beds on one machine do not collide. A test-bed of homes has no cable to this machine,
and its names begin with SEALED_PREFIX instead.

A link is a pair of sites. A partition names its sides, such as `site1|site2,site3`. It cuts all links between different
sides. Sites that it does not name keep all their links.
"""

import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from ipaddress import IPv4Address, IPv4Network
from itertools import combinations
from pathlib import Path
from typing import Any

from capabilities.rules.refusal import Refusal

# Sites have the addresses from 1 on; these two belong to the hub and this machine.
HUB, MACHINE = 253, 254
# The networks of engines are inside the sites' namespaces. They differ anyway, so that nobody confuses them.
POOLS = IPv4Network("172.16.0.0/12")
POOL_BITS, NETWORK_BITS = 18, 26
NETWORKS = IPv4Network("10.64.0.0/10")
SITES_MAX, WORKERS_MAX, HOSTS = 32, 8, 3
PORT, DATABASE_PORT, BROKER_PORT = 8765, 5432, 6379
# A cone NAT keeps the port of a sender for all targets. A symmetric one takes another port for each target.
NATS = ("cone", "symmetric")
# The last numbers of the router and of the machine in a local network.
LAN_ROUTER, LAN_MACHINE = 1, 2
# A machine with a changed address has this much added to its number.
MOVED = 100
# The same for the address at which only this machine reaches a site behind NAT.
INNER = 200
SEALED_PREFIX = "dms-sealed-"
# Both are reserved for documentation, and in no private range: the outside addresses of homes, and the internet.
PUBLIC_NETWORK, INTERNET = "203.0.113.0/24", "198.51.100.1"
IROH_RELAY_PORT = 3340
IROH_RELAY_URL = f"http://{INTERNET}:{IROH_RELAY_PORT}"

Pair = tuple[str, str]
# Priorities of the hub's rules: the kernel reads those of cut links before those of slow ones.
CUT, SLOW = 100, 200
SLOW_TABLE = 100


class HomeKind(StrEnum):
    """How a machine is connected to the internet. No router forwards a port unless it is asked over UPnP."""

    PUBLIC = "public"
    UPNP = "upnp"
    NAT = "nat"
    SYMMETRIC = "symmetric"
    NO_UDP = "no-udp"
    # The machine is in the local network of the one before it.
    SAME = "same"


HOME_NATS = {
    HomeKind.UPNP: "cone",
    HomeKind.NAT: "cone",
    HomeKind.SYMMETRIC: "symmetric",
    HomeKind.NO_UDP: "cone",
}


@dataclass(frozen=True, slots=True)
class MachineLayout:
    """The files and addresses of one machine, which is a site or a worker node of the first site."""

    name: str
    number: int
    netns: str
    address: str
    folder: Path
    run: Path
    is_worker: bool = False
    # One of NATS if the machine is behind a router, which then holds `address`.
    nat: str = ""
    # Its site listens here if its router forwards the site's port. Otherwise this is empty.
    inner: str = ""
    # It is one of the first site's three hosts.
    is_host: bool = False
    # Only the machines in a test-bed of homes have a kind.
    home_kind: HomeKind | None = None
    # The first machine of its local network, unless that is this one.
    neighbor: MachineLayout | None = None
    # Its site finds only the programs that the README asks for.
    is_bare: bool = False

    @property
    def lan_owner(self) -> MachineLayout:
        """The machine after which the local network, its router and its cable to the hub are named."""
        return self.neighbor or self

    @property
    def lan_number(self) -> int:
        """The last number of the machine's addresses in its local network."""
        return LAN_MACHINE + self.number - self.lan_owner.number

    @property
    def lan_netns(self) -> str:
        """The namespace of the machine's local network and of its router."""
        return f"{self.lan_owner.netns}-lan"

    @property
    def outer_netns(self) -> str:
        """The namespace that holds `address`."""
        return self.lan_netns if self.nat else self.netns

    @property
    def bind(self) -> str:
        """The address at which its site listens."""
        return self.inner or self.address

    def lan(self, number: int) -> str:
        """Return the address `number` of the machine's local network, a /24."""
        return f"192.168.{100 + self.lan_owner.number}.{number}"

    def get_lan_ipv6_address(self, number: int) -> str:
        """Return the IPv6 address `number` of the machine's local network, a /64."""
        return f"2001:db8:{self.lan_owner.number}::{number}"

    @property
    def resolver_file(self) -> Path:
        """The file that the machine's engine sees as /etc/resolv.conf, if it exists."""
        return self.folder / "resolv.conf"

    @property
    def home(self) -> Path:
        """The machine's DMS_HOME."""
        return self.folder / "home"

    @property
    def url(self) -> str:
        """The address of the site, for this machine and for the other sites. In a home, only its machine reaches it."""
        return f"http://{'127.0.0.1' if self.home_kind else self.address}:{PORT}"

    @property
    def socket(self) -> Path:
        """The socket of the machine's Docker Engine."""
        return self.run / "docker.sock"

    @property
    def bridge(self) -> str:
        """The address of the engine's default bridge."""
        return f"192.168.{self.number}.1/24"

    @property
    def pool(self) -> str:
        """The address range from which the engine takes its networks, each of NETWORK_BITS."""
        start = int(POOLS.network_address) + (self.number - 1) * 2 ** (32 - POOL_BITS)
        return f"{IPv4Address(start)}/{POOL_BITS}"


@dataclass(frozen=True, slots=True)
class BedLayout:
    """The names and addresses of a whole test-bed.

    `network` is the /24 of its machines, empty while none is chosen. `worker_count` is the number of worker nodes of
    the first site. `nats` has the kind of NAT for each machine behind one. With `lans`, the other machines have a local
    network, too. `moved` names the machines that have their second address. The first site has `host_count`
    hosts. `homes` is empty, or has a kind for each site. With `bare`, those sites find few programs.
    """

    folder: Path
    count: int
    network: str = ""
    worker_count: int = 0
    nats: Mapping[str, str] = field(default_factory=dict)
    lans: bool = False
    moved: frozenset[str] = frozenset()
    host_count: int = 1
    homes: tuple[HomeKind, ...] = ()
    bare: bool = False

    @property
    def id(self) -> str:
        """Six letters that follow from the folder."""
        return hashlib.sha256(str(self.folder).encode()).hexdigest()[:6]

    @property
    def prefix(self) -> str:
        """The beginning of every name in the test-bed."""
        return f"{SEALED_PREFIX if self.homes else 'dms-'}{self.id}-"

    @property
    def hub(self) -> str:
        """The namespace that links the sites."""
        return f"{self.prefix}hub"

    @property
    def link(self) -> str:
        """This machine's interface to the hub."""
        return f"dms-{self.id}"

    @property
    def run(self) -> Path:
        """The folder of the sockets. It is short because the path of a socket must not be long."""
        return Path("/run", f"dms-testbed-{self.id}")

    @property
    def sites(self) -> tuple[MachineLayout, ...]:
        """All sites, in order."""
        return tuple(self._build_machine(f"site{number}", number) for number in range(1, self.count + 1))

    @property
    def workers(self) -> tuple[MachineLayout, ...]:
        """The further machines of the first site, in order: its other hosts, and then its worker nodes."""
        names = [f"host{number}" for number in range(2, self.host_count + 1)]
        names += [f"worker{number}" for number in range(1, self.worker_count + 1)]
        return tuple(
            self._build_machine(name, number, is_worker=True)
            for number, name in enumerate(names, self.count + 1)
        )

    @property
    def hosts(self) -> tuple[MachineLayout, ...]:
        """The hosts of the first site, if it has several."""
        return tuple(machine for machine in self.machines if machine.is_host)

    @property
    def machines(self) -> tuple[MachineLayout, ...]:
        """All machines that have their own network."""
        return (*self.sites, *self.workers)

    @property
    def lan_machines(self) -> tuple[MachineLayout, ...]:
        """The machines that have a local network."""
        return tuple(machine for machine in self.machines if self.lans or self.homes or machine.nat)

    @property
    def cabled_machines(self) -> tuple[MachineLayout, ...]:
        """The machines that have a cable to the hub, or whose routers have one."""
        return tuple(machine for machine in self.machines if machine.neighbor is None)

    def get_address(self, number: int) -> str:
        """Return the address `number` of the network."""
        return str(IPv4Network(self.network)[number])

    def _build_machine(self, name: str, number: int, *, is_worker: bool = False) -> MachineLayout:
        full = f"{self.prefix}{name}"
        address = self.get_address(number + MOVED * (name in self.moved))
        nat = self.nats.get(name, "")
        inner = self.get_address(number + INNER) if nat else ""
        folder, run = self.folder / full, self.run / name
        is_host = self.host_count > 1 and (number == 1 or name.startswith("host"))
        machine = MachineLayout(name, number, full, address, folder, run, is_worker, nat, inner, is_host)
        return self._place_in_home(replace(machine, is_bare=self.bare)) if self.homes else machine

    def _place_in_home(self, machine: MachineLayout) -> MachineLayout:
        kind = self.homes[machine.number - 1]
        if kind != HomeKind.SAME:
            return replace(machine, home_kind=kind, nat=HOME_NATS.get(kind, ""))
        owner = self._build_machine(f"site{machine.number - 1}", machine.number - 1).lan_owner
        return replace(
            machine, home_kind=owner.home_kind, nat=owner.nat, address=owner.address, neighbor=owner
        )


def parse_homes(text: str) -> tuple[HomeKind, ...]:
    """Return the kind of each site in a text such as `nat,same,upnp`. Raises ValueError."""
    homes: list[HomeKind] = []
    for word in text.split(","):
        try:
            kind = HomeKind(word.strip())
        except ValueError:
            raise ValueError(f"{word[:80]!r} is no kind of home; write {', '.join(HomeKind)}") from None
        if kind == HomeKind.SAME and (not homes or homes[-1] == HomeKind.PUBLIC):
            raise ValueError("'same' must follow a home with a router, as in nat,same")
        homes.append(kind)
    if len(homes) > SITES_MAX:
        raise ValueError(f"{len(homes)} sites are too many; the maximum is {SITES_MAX}")
    return tuple(homes)


def parse_nat_options(texts: Iterable[str], count: int) -> dict[str, str]:
    """Return the kind of NAT for each site in texts such as `site2` or `site2=symmetric`. Raises ValueError."""
    nats = {}
    for text in texts:
        name, _, kind = text.partition("=")
        if name not in (f"site{number}" for number in range(1, count + 1)):
            raise ValueError(f"there is no site {name[:80]!r}; the sites are site1 to site{count}")
        if kind not in ("", *NATS):
            raise ValueError(f"{kind[:80]!r} is no kind of NAT; write {' or '.join(NATS)}")
        nats[name] = kind or NATS[0]
    return nats


def choose_free_network(folder: Path, taken: Iterable[str]) -> str:
    """Return a /24 that overlaps none of `taken`, the networks and addresses of this machine. Raises ValueError."""
    used = [IPv4Network(text, strict=False) for text in taken]
    for network in _iter_candidate_networks(hashlib.sha256(str(folder).encode()).digest()):
        if not any(network.overlaps(other) for other in used):
            return str(network)
    raise ValueError(f"no network of {NETWORKS} is free on this machine")


def _iter_candidate_networks(seed: bytes) -> Iterator[IPv4Network]:
    count = 2 ** (24 - NETWORKS.prefixlen)
    first = int.from_bytes(seed[:4], "big") % count
    for step in range(count):
        start = int(NETWORKS.network_address) + (first + step) % count * 256
        yield IPv4Network((start, 24))


@dataclass(frozen=True, slots=True)
class LinkConditions:
    """The cut and slow links. `delays` has the additional milliseconds in each direction."""

    cuts: frozenset[Pair] = frozenset()
    delays: Mapping[Pair, float] = field(default_factory=dict)

    def with_cuts(self, pairs: Iterable[Pair]) -> LinkConditions:
        """Return the links with exactly these cut."""
        return replace(self, cuts=frozenset(pairs))

    def with_delay(self, pairs: Iterable[Pair], delay_ms: float) -> LinkConditions:
        """Return the links with these slowed; 0 removes a delay."""
        delays = {**self.delays, **dict.fromkeys(pairs, delay_ms)}
        return replace(self, delays={pair: delay for pair, delay in delays.items() if delay > 0})

    def merge_sites(self, cables: Mapping[str, str]) -> LinkConditions:
        """Return the links between cables to the hub. `cables` names each site's cable, which several may share."""
        merged = {
            (first, other): make_pair(cables[first], cables[other])
            for first, other in self.cuts | self.delays.keys()
            if cables[first] != cables[other]
        }
        return LinkConditions(
            frozenset(merged[pair] for pair in self.cuts if pair in merged),
            {merged[pair]: delay for pair, delay in self.delays.items() if pair in merged},
        )

    def document(self) -> dict[str, Any]:
        """Return the links as a JSON object."""
        return {
            "cuts": [list(pair) for pair in sorted(self.cuts)],
            "slow": [{"link": list(pair), "delay_ms": ms} for pair, ms in sorted(self.delays.items())],
        }

    @classmethod
    def from_document(cls, document: Mapping[str, Any]) -> LinkConditions:
        """Return the links from a JSON object of `document`."""
        return cls(
            frozenset(make_pair(*ends) for ends in document.get("cuts", ())),
            {make_pair(*item["link"]): float(item["delay_ms"]) for item in document.get("slow", ())},
        )


def make_pair(first: str, other: str) -> Pair:
    """Return the link between two sites, in either order."""
    return (first, other) if first <= other else (other, first)


def list_all_pairs(names: Iterable[str]) -> frozenset[Pair]:
    """Return all links between these sites."""
    return frozenset(make_pair(first, other) for first, other in combinations(names, 2))


def parse_partition(text: str, names: Sequence[str]) -> frozenset[Pair]:
    """Return the links that a partition cuts; raise Refusal if its text is not valid."""
    sides = [_parse_site_list(side, names) for side in text.split("|")]
    if len(sides) < 2 or not all(sides):
        raise _build_refusal(f"{text!r} does not name two sides", "write site1|site2,site3")
    site_names = [name for side in sides for name in side]
    twice = sorted({name for name in site_names if site_names.count(name) > 1})
    if twice:
        raise _build_refusal(f"{', '.join(twice)} cannot be on two sides", "name each site once")
    return frozenset(
        make_pair(first, other) for left, right in combinations(sides, 2) for first in left for other in right
    )


def parse_link_pairs(text: str, names: Sequence[str]) -> frozenset[Pair]:
    """Return the link `site1-site2`, or all links of `site1`; raise Refusal if there is no such site."""
    site_names = [_require_site(part.strip(), names) for part in text.split("-")]
    if len(site_names) == 1:
        return frozenset(make_pair(site_names[0], other) for other in names if other != site_names[0])
    if len(site_names) != 2 or site_names[0] == site_names[1]:
        raise _build_refusal(f"{text!r} is not a link", "write site1-site2, or site1 for all its links")
    return frozenset({make_pair(site_names[0], site_names[1])})


def build_routing_rules(
    links: LinkConditions, addresses: Mapping[str, str]
) -> dict[tuple[int, str, str], str]:
    """Return the routing rules for the links: priority, source and target, with the arguments of `ip rule add`."""
    routing_rules = {}
    for first, other in sorted(links.cuts | links.delays.keys()):
        for source, target in ((first, other), (other, first)):
            selector = f"from {addresses[source]} to {addresses[target]}"
            key = (addresses[source], addresses[target])
            if (first, other) in links.cuts:
                routing_rules[(CUT, *key)] = f"{selector} priority {CUT} blackhole"
            if (first, other) in links.delays:
                # This matches only packets from the site, so that packets from the relay take the normal route.
                routing_rules[(SLOW, *key)] = f"iif {source} {selector} priority {SLOW} lookup {SLOW_TABLE}"
    return routing_rules


def _parse_site_list(text: str, names: Sequence[str]) -> list[str]:
    return [_require_site(part.strip(), names) for part in text.split(",") if part.strip()]


def _require_site(name: str, names: Sequence[str]) -> str:
    if name not in names:
        raise _build_refusal(f"there is no site {name!r}", f"the sites are {', '.join(names)}")
    return name


def _build_refusal(detail: str, hint: str) -> Refusal:
    return Refusal("bad_links", detail, hint=hint)
