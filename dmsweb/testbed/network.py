"""The network of a test-bed: namespaces, cables, local networks with routers, and rules that cut or slow links.

Each machine has one cable to the hub, which routes between the machines and to this one, and nowhere else. A link is a
pair of addresses. A rule of the hub drops its packets, or sends them through the interface `slow` to the relay.

One namespace stands for a whole local network: it holds a switch, and the addresses of the router and of the
neighbours. The hub holds an address that stands for the internet.

* 192.168.(100+N).1 and 2001:db8:N::1 are the router of site N, which is also the name server of its engine.
* 192.168.(100+N).2 and 2001:db8:N::2 are the machine.
* 10.9.9.9, 100.64.9.9 and 169.254.9.9 are other private hosts, in the router's namespace.
* 198.51.100.1 is the internet, in the namespace `dms-ID-hub`.

With `--nat`, the site's address belongs to the router, which forwards the site's TCP port and drops all other
unsolicited packets. A `cone` router uses one external port for all destinations of a sender. A `symmetric` router uses
a different port for each, so hole punching fails.

With `--homes`, no port is forwarded by hand. The kind `nat` is a cone router, `upnp` one that forwards a port on
request, and `no-udp` one that drops UDP. A `public` machine has the outside address itself.
"""

import json
import shutil
from dataclasses import replace
from pathlib import Path

from dmsweb.testbed.rules import (
    HUB,
    INTERNET,
    LAN_ROUTER,
    MACHINE,
    PORT,
    SLOW_TABLE,
    BedLayout,
    HomeKind,
    LinkConditions,
    MachineLayout,
    build_routing_rules,
)
from dmsweb.testbed.shell import PATH, build_netns_prefix, run_ip_batch, run_program

NAMESPACES = Path("/run/netns")
SLOW_INTERFACE = "slow"
ROUTER = (
    "echo 1 >/proc/sys/net/ipv4/ip_forward; "
    "for name in all default; do echo 0 >/proc/sys/net/ipv4/conf/$name/rp_filter; done"
)

# Hosts behind the router of each local network: in a private range, in that of carriers, and link-local.
BEYOND = ("10.9.9.9", "100.64.9.9", "169.254.9.9")


def list_used_networks() -> list[str]:
    """Return the networks and addresses that this machine already uses."""
    routes = json.loads(run_program("ip", "-json", "-4", "route", "show", "table", "all") or "[]")
    return [route["dst"] for route in routes if route["dst"] != "default" and route["dst"][:1].isdigit()]


def create(plan: BedLayout) -> None:
    """Create all namespaces and cables, with the one to this machine."""
    create_isolated(plan)
    run_ip_batch(
        [
            f"link add name {plan.link} type veth peer name machine netns {plan.hub}",
            f"addr add {plan.get_address(MACHINE)}/32 dev {plan.link}",
            f"link set {plan.link} up",
        ]
    )
    run_ip_batch(["link set machine up", f"route add {plan.get_address(MACHINE)} dev machine"], plan.hub)
    run_ip_batch(_build_hub_routes(plan, plan.link, plan.get_address(MACHINE)))


def create_isolated(plan: BedLayout) -> None:
    """Create the namespaces and the cables between them. No cable leads to this machine."""
    names = {
        plan.hub,
        *(site.netns for site in plan.machines),
        *(site.lan_netns for site in plan.lan_machines),
    }
    run_ip_batch([f"netns add {name}" for name in names])
    run_program(*build_netns_prefix(plan.hub), "sh", "-c", ROUTER)
    run_ip_batch(
        f"link add name {site.name} netns {plan.hub} type veth peer name eth0 netns {site.outer_netns}"
        for site in plan.cabled_machines
    )
    run_ip_batch(
        [
            "link set lo up",
            f"addr add {plan.get_address(HUB)}/32 dev lo",
            *(f"link set {site.name} up" for site in plan.cabled_machines),
            f"tuntap add dev {SLOW_INTERFACE} mode tun",
            f"link set {SLOW_INTERFACE} txqueuelen 10000 up",
            f"route add default dev {SLOW_INTERFACE} table {SLOW_TABLE}",
        ],
        plan.hub,
    )
    for site in plan.cabled_machines:
        _assign_address(plan, site)
    connect_machines(plan)


def _assign_address(plan: BedLayout, site: MachineLayout) -> None:
    inner = [f"route replace {site.inner} via {site.address} dev {site.name} onlink"] if site.inner else []
    run_ip_batch([f"route add {site.address} dev {site.name}", *inner], plan.hub)
    own = [f"addr add {site.address}/32 dev eth0", "link set lo up", "link set eth0 up"]
    default = [f"route add default via {plan.get_address(HUB)} dev eth0"] if site in plan.lan_machines else []
    run_ip_batch([*own, *_build_hub_routes(plan, "eth0", site.address), *default], site.outer_netns)


def readdress(plan: BedLayout, site: MachineLayout) -> BedLayout:
    """Give a machine, or the router in front of it, its other address; return the new plan."""
    site = site.lan_owner
    changed = replace(plan, moved=plan.moved ^ {site.name})
    # The kernel removes the routes of an interface with its last address.
    run_ip_batch([f"addr del {site.address}/32 dev eth0"], site.outer_netns)
    run_ip_batch([f"route del {site.address}"], plan.hub)
    _assign_address(changed, changed.machines[site.number - 1])
    return changed


def reset_bridges_and_firewall(site: MachineLayout) -> None:
    """Remove the bridges and firewall rules of a machine, as its restart does."""
    bridges = json.loads(
        run_program("ip", "-n", site.netns, "-json", "link", "show", "type", "bridge") or "[]"
    )
    run_ip_batch([f"link del {bridge['ifname']}" for bridge in bridges if bridge], site.netns)
    if shutil.which("nft", path=PATH):
        run_program(*build_netns_prefix(site.netns), "nft", "flush", "ruleset")


def _build_hub_routes(plan: BedLayout, device: str, source: str) -> list[str]:
    """Return the routes to the test-bed's network, which lead through the hub."""
    hub = plan.get_address(HUB)
    return [f"route add {hub} dev {device}", f"route add {plan.network} via {hub} dev {device} src {source}"]


def apply_link_rules(plan: BedLayout, links: LinkConditions) -> None:
    """Add and remove rules of the hub until they match `links`."""
    cable_links = links.merge_sites({site.name: site.lan_owner.name for site in plan.machines})
    wanted = build_routing_rules(cable_links, {site.name: site.address for site in plan.machines})
    current_rules = json.loads(run_program("ip", "-n", plan.hub, "-json", "rule", "show"))
    existing = {(rule["priority"], rule["src"], rule["dst"]) for rule in current_rules if "dst" in rule}
    run_ip_batch(
        [
            *(f"rule add {text}" for key, text in wanted.items() if key not in existing),
            *(
                f"rule del from {source} to {target} priority {priority}"
                for priority, source, target in sorted(existing - wanted.keys())
            ),
        ],
        plan.hub,
    )


def list_namespaces(plan: BedLayout) -> list[Path]:
    """Return the existing namespaces of the test-bed."""
    return sorted(NAMESPACES.glob(f"{plan.prefix}*"))


def remove(plan: BedLayout) -> None:
    """Remove what `make` has created, even if only a part exists. Cables disappear with their namespaces."""
    # The cable to this machine goes first, because the kernel would remove it only some time after its namespace.
    if Path("/sys/class/net", plan.link).exists():
        run_program("ip", "link", "del", plan.link)
    run_ip_batch([f"netns del {path.name}" for path in list_namespaces(plan)])


def connect_machines(plan: BedLayout) -> None:
    """Connect the machines to their local networks, whose namespaces exist."""
    if plan.lan_machines:
        run_ip_batch([f"addr add {INTERNET}/32 dev lo"], plan.hub)
    for site in plan.lan_machines:
        if site.neighbor is None:
            _create_router(plan, site)
        _plug_in(site)


def _create_router(plan: BedLayout, site: MachineLayout) -> None:
    run_ip_batch(
        [
            # Without an address of its own, a bridge changes its address when it gets another port.
            "link add name lan address 02:00:00:00:00:01 type bridge mcast_snooping 0",
            *_build_link_commands(site, LAN_ROUTER),
            *(f"addr add {address}/32 dev lo" for address in BEYOND),
        ],
        site.lan_netns,
    )
    if site.nat:
        run_program(
            *build_netns_prefix(site.lan_netns), "sh", "-ec", "\n".join(_build_nat_commands(plan, site))
        )


def _plug_in(site: MachineLayout) -> None:
    run_ip_batch(
        [f"link add name lan netns {site.netns} type veth peer name {site.name} netns {site.lan_netns}"]
    )
    run_ip_batch([f"link set {site.name} master lan up"], site.lan_netns)
    targets = ("default",) if site.nat else BEYOND
    routes = [f"route add {target} via {site.lan(LAN_ROUTER)}" for target in targets]
    run_ip_batch([*_build_link_commands(site, site.lan_number), *routes], site.netns)
    site.folder.mkdir(parents=True, exist_ok=True)
    site.resolver_file.write_text(f"nameserver {site.lan(LAN_ROUTER)}\n")
    if site.inner:
        run_ip_batch([f"addr add {site.inner}/32 dev lo"], site.netns)
        run_ip_batch([f"route add {site.inner} via {site.lan(site.lan_number)}"], site.lan_netns)


def _build_link_commands(site: MachineLayout, number: int) -> list[str]:
    return [
        "link set lo up",
        f"addr add {site.lan(number)}/24 dev lan",
        f"addr add {site.get_lan_ipv6_address(number)}/64 dev lan nodad",
        "link set lan up",
    ]


def _build_nat_commands(plan: BedLayout, site: MachineLayout) -> list[str]:
    """Return the commands that make a home router, which drops what nobody has asked for."""
    ports = " --random-fully" if site.nat == "symmetric" else ""
    commands = [
        "echo 1 >/proc/sys/net/ipv4/ip_forward",
        f"iptables -t nat -A POSTROUTING -o eth0 -j MASQUERADE{ports}",
        "iptables -A INPUT -i eth0 -j DROP",
        "iptables -A FORWARD -i eth0 -m conntrack --ctstate ESTABLISHED,RELATED,DNAT -j ACCEPT",
    ]
    if site.inner:
        commands += [
            f"iptables -t nat -A PREROUTING -i eth0 -p tcp --dport {PORT} -j DNAT --to {site.inner}",
            f"iptables -A FORWARD -i eth0 -s {plan.get_address(MACHINE)} -d {site.inner} -j ACCEPT",
        ]
    if site.home_kind == HomeKind.NO_UDP:
        commands.append("iptables -A FORWARD -o eth0 -p udp -j DROP")
    return [*commands, "iptables -A FORWARD -i eth0 -j DROP"]
