"""Network namespaces, the virtual cables between them, and the rules that cut and slow links.

Each machine has one cable to the hub, which routes between the machines and to this one, and nowhere else. A link is a
pair of addresses. A rule of the hub drops its packets, or sends them through the interface `slow` to the relay.
"""

import json
import shutil
from dataclasses import replace
from pathlib import Path

from dmsweb.testbed import lan
from dmsweb.testbed.rules.links import SLOW_TABLE, LinkConditions, build_routing_rules
from dmsweb.testbed.rules.plan import HUB, MACHINE, BedLayout, MachineLayout
from dmsweb.testbed.shell import PATH, build_netns_prefix, run_ip_batch, run_program

NAMESPACES = Path("/run/netns")
SLOW_INTERFACE = "slow"
ROUTER = (
    "echo 1 >/proc/sys/net/ipv4/ip_forward; "
    "for name in all default; do echo 0 >/proc/sys/net/ipv4/conf/$name/rp_filter; done"
)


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
    lan.connect_machines(plan)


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
