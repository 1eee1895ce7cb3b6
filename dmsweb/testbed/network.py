"""Network namespaces, the virtual cables between them, and the rules that cut and slow links.

Each machine has one cable to the hub, which routes between the machines and to this one, and nowhere else. A link is a
pair of addresses. A rule of the hub drops its packets, or sends them through the interface `slow` to the relay.
"""

from __future__ import annotations

import json
import shutil
from dataclasses import replace
from pathlib import Path

from dmsweb.testbed import lan
from dmsweb.testbed.rules.links import SLOW_TABLE, Links, rules
from dmsweb.testbed.rules.plan import HUB, MACHINE, Plan, SitePlan
from dmsweb.testbed.shell import PATH, ip, run, within

NAMESPACES = Path("/run/netns")
SLOW_INTERFACE = "slow"
ROUTER = (
    "echo 1 >/proc/sys/net/ipv4/ip_forward; "
    "for name in all default; do echo 0 >/proc/sys/net/ipv4/conf/$name/rp_filter; done"
)


def taken() -> list[str]:
    """Return the networks and addresses that this machine already uses."""
    routes = json.loads(run("ip", "-json", "-4", "route", "show", "table", "all") or "[]")
    return [route["dst"] for route in routes if route["dst"] != "default" and route["dst"][:1].isdigit()]


def make(plan: Plan) -> None:
    """Create all namespaces and cables, with the one to this machine."""
    make_closed(plan)
    ip(
        [
            f"link add name {plan.link} type veth peer name machine netns {plan.hub}",
            f"addr add {plan.host(MACHINE)}/32 dev {plan.link}",
            f"link set {plan.link} up",
        ]
    )
    ip(["link set machine up", f"route add {plan.host(MACHINE)} dev machine"], plan.hub)
    ip(_way(plan, plan.link, plan.host(MACHINE)))


def make_closed(plan: Plan) -> None:
    """Create the namespaces and the cables between them. No cable leads to this machine."""
    names = (plan.hub, *(site.netns for site in plan.machines), *(site.lan_netns for site in plan.with_lan))
    ip([f"netns add {name}" for name in names])
    run(*within(plan.hub), "sh", "-c", ROUTER)
    ip(
        f"link add name {site.name} netns {plan.hub} type veth peer name eth0 netns {site.outer_netns}"
        for site in plan.machines
    )
    ip(
        [
            "link set lo up",
            f"addr add {plan.host(HUB)}/32 dev lo",
            *(f"link set {site.name} up" for site in plan.machines),
            f"tuntap add dev {SLOW_INTERFACE} mode tun",
            f"link set {SLOW_INTERFACE} txqueuelen 10000 up",
            f"route add default dev {SLOW_INTERFACE} table {SLOW_TABLE}",
        ],
        plan.hub,
    )
    for site in plan.machines:
        _address_give(plan, site)
    lan.make(plan)


def _address_give(plan: Plan, site: SitePlan) -> None:
    inner = [f"route replace {site.inner} via {site.address} dev {site.name} onlink"] if site.nat else []
    ip([f"route add {site.address} dev {site.name}", *inner], plan.hub)
    own = [f"addr add {site.address}/32 dev eth0", "link set lo up", "link set eth0 up"]
    default = [f"route add default via {plan.host(HUB)} dev eth0"] if site in plan.with_lan else []
    ip([*own, *_way(plan, "eth0", site.address), *default], site.outer_netns)


def readdress(plan: Plan, site: SitePlan) -> Plan:
    """Give a machine, or the router in front of it, its other address; return the new plan."""
    changed = replace(plan, moved=plan.moved ^ {site.name})
    # The kernel removes the routes of an interface with its last address.
    ip([f"addr del {site.address}/32 dev eth0"], site.outer_netns)
    ip([f"route del {site.address}"], plan.hub)
    _address_give(changed, changed.machines[site.number - 1])
    return changed


def forget(site: SitePlan) -> None:
    """Remove the bridges and firewall rules of a machine, as its restart does."""
    bridges = json.loads(run("ip", "-n", site.netns, "-json", "link", "show", "type", "bridge") or "[]")
    ip([f"link del {one['ifname']}" for one in bridges if one], site.netns)
    if shutil.which("nft", path=PATH):
        run(*within(site.netns), "nft", "flush", "ruleset")


def _way(plan: Plan, device: str, source: str) -> list[str]:
    """Return the routes to the test-bed's network, which lead through the hub."""
    hub = plan.host(HUB)
    return [f"route add {hub} dev {device}", f"route add {plan.network} via {hub} dev {device} src {source}"]


def apply(plan: Plan, links: Links) -> None:
    """Add and remove rules of the hub until they match `links`."""
    wanted = rules(links, {site.name: site.address for site in plan.machines})
    listed = json.loads(run("ip", "-n", plan.hub, "-json", "rule", "show"))
    there = {(rule["priority"], rule["src"], rule["dst"]) for rule in listed if "dst" in rule}
    ip(
        [
            *(f"rule add {text}" for key, text in wanted.items() if key not in there),
            *(
                f"rule del from {source} to {target} priority {priority}"
                for priority, source, target in sorted(there - wanted.keys())
            ),
        ],
        plan.hub,
    )


def namespaces(plan: Plan) -> list[Path]:
    """Return the existing namespaces of the test-bed."""
    return sorted(NAMESPACES.glob(f"{plan.prefix}*"))


def remove(plan: Plan) -> None:
    """Remove what `make` has created, even if only a part exists. Cables disappear with their namespaces."""
    # The cable to this machine goes first, because the kernel would remove it only some time after its namespace.
    if Path("/sys/class/net", plan.link).exists():
        run("ip", "link", "del", plan.link)
    ip([f"netns del {path.name}" for path in namespaces(plan)])
