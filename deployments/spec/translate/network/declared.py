"""Read the networks that a compose file declares."""

from __future__ import annotations

from deployments.spec.ensemble.text.tree import Mapping
from deployments.spec.ensemble.workload.machine import NAME
from deployments.spec.ensemble.workload.networks import (
    DEFAULT,
    USUAL,
    AddressFault,
    Network,
    checked_addresses,
)
from deployments.spec.translate import members
from deployments.spec.translate.notes import Section

ONLY_IPV4 = "the networks of a deployment have only IPv4 addresses"
_APART = "no container outside the deployment joins its networks"
_WHY = {
    "name": f"the node names the network: {_APART}",
    "labels": "the node's networks have only its own labels",
    "driver_opts": "the network is a bridge with the engine's usual settings",
}
_IPAM = frozenset({"driver", "config", "options"})
_POOL = frozenset({"subnet", "ip_range", "gateway", "aux_addresses"})
_ENGINES_OWN = "the engine's own driver keeps the addresses"


def read_declared(top: Section) -> dict[str, Network]:
    """Return the networks by their names in the file, and note the members that are not carried over."""
    found = {DEFAULT: USUAL}
    if (section := top.part("networks")) is None:
        return found
    for name in section.node.items:
        if not NAME.fullmatch(name):
            said, hint = f"{name[:60]!r} is no name of a network", "up to 128 letters, digits, _, - and dots"
            top.notes.refuse(section.at(name), section.mark(name), said, hint)
        one = section.part(name)
        found[name] = Network(name) if one is None else _network(name, one)
    return found


def _network(name: str, one: Section) -> Network:
    if isinstance(one.take("external"), Mapping) or one.true("external"):
        one.lost("external", f"a network of the deployment takes its place: {_APART}")
        one.take("name")  # it only says which network is meant
    if one.text("driver") not in ("", "bridge"):
        one.lost("driver", "network drivers: a bridge takes its place")
    if one.true("attachable"):
        one.lost("attachable", _APART)
    if one.true("enable_ipv6"):
        one.lost("enable_ipv6", ONLY_IPV4)
    if one.text("enable_ipv4") and not one.true("enable_ipv4"):
        one.lost("enable_ipv4", ONLY_IPV4)
    ipam = one.part("ipam")
    found = Network(name, one.true("internal"), **(_addresses(ipam) if ipam else {}))
    one.rest(why=_WHY, known=members.NETWORK)
    return found


def _addresses(ipam: Section) -> dict[str, str]:
    """Return the first IPv4 subnet of a network with its range and its gateway."""
    if ipam.text("driver") not in ("", "default"):
        ipam.lost("driver", _ENGINES_OWN)
    found: dict[str, str] = {}
    for path, row in ipam.rows("config"):
        if not isinstance(row, Mapping):
            ipam.notes.refuse(
                path, row.mark, "an entry of `config` is a map", "write `- subnet: 172.28.0.0/24`"
            )
            continue
        pool = Section(ipam.notes, path, row)
        given = {key: text for key in ("subnet", "ip_range", "gateway") if (text := pool.text(key))}
        if ":" in given.get("subnet", ""):
            pool.lost("subnet", ONLY_IPV4)
        elif given and found:
            ipam.notes.lost(path, row.mark, f"a network has one subnet, which is {found['subnet']}")
        elif given:
            try:
                found = checked_addresses(given)
            except AddressFault as fault:
                ipam.notes.refuse(pool.at(fault.key), pool.mark(fault.key), str(fault), fault.hint)
        pool.rest(why={"aux_addresses": "a container may get these addresses: set `ip_range`"}, known=_POOL)
    ipam.rest(why={"options": _ENGINES_OWN}, known=_IPAM)
    return found
