"""The local networks of a test-bed's machines, with a router that may translate addresses.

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

from dmsweb.testbed.rules.plan import INTERNET, LAN_ROUTER, MACHINE, PORT, BedLayout, HomeKind, MachineLayout
from dmsweb.testbed.shell import build_netns_prefix, run_ip_batch, run_program

# Hosts behind the router of each local network: in a private range, in that of carriers, and link-local.
BEYOND = ("10.9.9.9", "100.64.9.9", "169.254.9.9")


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
