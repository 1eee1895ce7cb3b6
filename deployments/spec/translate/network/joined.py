"""Read which networks the services of a compose file join, and write that as `in_networks`."""

from __future__ import annotations

from collections.abc import Mapping as MapOf
from collections.abc import Sequence
from dataclasses import asdict, replace
from typing import Final

from deployments.spec.ensemble import limits
from deployments.spec.ensemble.names import ALIAS
from deployments.spec.ensemble.problems import suggest
from deployments.spec.ensemble.text.tree import Mapping, Scalar
from deployments.spec.ensemble.text.tree import Sequence as Rows
from deployments.spec.ensemble.workload.model import EXPOSE
from deployments.spec.ensemble.workload.networks import (
    DEFAULT,
    IN_NETWORKS,
    USUAL,
    AddressFault,
    Attachment,
    Network,
    checked_addresses,
)
from deployments.spec.ensemble.workload.options import HOST, NO_NETWORK, SHARED_NETWORK
from deployments.spec.translate.network.declared import ONLY_IPV4, read_declared
from deployments.spec.translate.notes import Section
from deployments.spec.translate.service import BRIDGE_MODES, Service

# It stands for the engine's default bridge, on which a deployment would meet the containers of other people.
BRIDGE: Final = Network("network_mode.bridge")
_ORDER = "the engine orders the networks of a container"
_WHY = {
    "ipv6_address": ONLY_IPV4,
    "link_local_ips": "a container has one address in each network",
    "mac_address": "the `mac_address` of the service holds for its first network, and others get any",
    "driver_opts": "the network is a bridge with the engine's usual settings",
    "interface_name": _ORDER,
    "priority": _ORDER,
    "gw_priority": _ORDER,
}
_MEMBERS = frozenset({"aliases", "ipv4_address", *_WHY})


class Networks:
    """The networks of a project. `services` are those of all profiles, so that a profile changes no other service."""

    def __init__(self, top: Section, services: MapOf[str, Mapping]) -> None:
        self._declared = read_declared(top)
        known = {**self._declared, BRIDGE.name: BRIDGE}
        used = {known[name] for node in services.values() for name in _named_by(node) if name in known}
        if len(used) > limits.NETWORKS.most:
            hint = "join some of them, or split the project"
            top.notes.refuse("networks", top.mark("networks"), limits.NETWORKS.exceeded, hint)
        # One network without settings is the usual one, whatever its name. Such a project runs on every site.
        plain = [one for one in used if one == Network(one.name)]
        self._only = plain[0] if len(plain) == len(used) == 1 else None

    def read(self, service: Section) -> list[Attachment]:
        """Return the places of a service in its networks, and note the members that are not carried over."""
        return [
            replace(one, network=USUAL) if one.network == self._only else one for one in self._places(service)
        ]

    def _places(self, service: Section) -> Sequence[Attachment]:
        node, mode = service.take("networks"), service.text("network_mode")
        if isinstance(node, Mapping):
            section = service.part("networks")
            assert section is not None
            named = {name: (section.mark(name), section.part(name)) for name in node.items}
        else:
            named = {row.text: (row.mark, None) for row in service.scalars("networks")}
        if mode and named:
            said = "`networks` and `network_mode` exclude each other"
            service.notes.refuse(
                service.at("networks"), service.mark("networks"), said, "leave one of them out"
            )
        if mode in BRIDGE_MODES:
            said = "a network of the deployment stands for the engine's bridge: only services in this mode are in it"
            service.lost("network_mode", said)
            return [Attachment(BRIDGE)]
        if _is_in_none(mode):
            return []
        found = []
        for name, (mark, settings) in named.items():
            if name not in self._declared:
                hint = f"declare it in the file's `networks`; {suggest(name, self._declared)}"
                service.notes.refuse(
                    service.at("networks"), mark, f"the file has no network {name[:60]!r}", hint
                )
            elif settings is None:
                found.append(Attachment(self._declared[name]))
            else:
                found.append(_attachment(self._declared[name], settings))
        return found or [Attachment(self._declared[DEFAULT])]


def join_networks(part: Section, service: Service, places: Sequence[Attachment]) -> None:
    """Put a service into its networks. One that is only in the usual network gets no `in_networks`."""
    if [one.network for one in places] in ([], [USUAL]):
        service.aliases += (name for one in places for name in one.aliases)
        return
    service.execution[IN_NETWORKS] = [_entry(one) for one in sorted(places, key=lambda one: one.network.name)]
    if service.ports and all(one.network.internal for one in places):
        said = "no port is published, as with Docker: all networks of the service are internal"
        part.lost("ports", said, "add a network that is not internal")
        inner = (port.target for port in service.ports if port.protocol == "tcp")
        service.execution[EXPOSE] = list(dict.fromkeys([*service.execution.get(EXPOSE, ()), *inner]))
        service.ports = []


def _named_by(service: Mapping) -> list[str]:
    """Return the names of the networks that a service is in, without noting anything."""
    mode, node = service.items.get("network_mode"), service.items.get("networks")
    if isinstance(mode, Scalar) and mode.value is not None and mode.text:
        if mode.text in BRIDGE_MODES:
            return [BRIDGE.name]
        return [] if _is_in_none(mode.text) else [DEFAULT]
    if isinstance(node, Rows):
        return [row.text for row in node.items if isinstance(row, Scalar)] or [DEFAULT]
    return list(node.items if isinstance(node, Mapping) else ()) or [DEFAULT]


def _is_in_none(mode: str) -> bool:
    return mode in (HOST, NO_NETWORK) or mode.startswith((SHARED_NETWORK, "container:"))


def _attachment(network: Network, settings: Section) -> Attachment:
    aliases = []
    for name in filter(None, settings.texts("aliases")):
        if ALIAS.fullmatch(name):
            aliases.append(name)
        else:
            settings.lost("aliases", f"{name[:60]!r} is no name for others on the network")
    if address := settings.text("ipv4_address"):
        given = {"subnet": network.subnet, "ip_range": network.ip_range, "gateway": network.gateway}
        try:
            checked_addresses({key: text for key, text in given.items() if text} | {"address": address})
        except AddressFault as fault:
            settings.notes.refuse(
                settings.at("ipv4_address"), settings.mark("ipv4_address"), str(fault), fault.hint
            )
    settings.rest(why=_WHY, known=_MEMBERS)
    return Attachment(network, tuple(aliases), address)


def _entry(place: Attachment) -> dict[str, object]:
    entry = asdict(place.network) | {"aliases": list(place.aliases), "address": place.address}
    return {key: value for key, value in entry.items() if value}
