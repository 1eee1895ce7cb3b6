"""Read which networks the services of a compose file join, and write that as `in_networks`."""

from collections.abc import Mapping as MapOf
from collections.abc import Sequence
from dataclasses import asdict, replace
from typing import Final

from deployments.compose.network_declarations import ONLY_IPV4, read_declared_networks
from deployments.compose.notes import ComposeSection
from deployments.compose.service import BRIDGE_MODES, ComposeService
from deployments.ensemble import limits
from deployments.ensemble.names import ALIAS
from deployments.ensemble.problems import suggest_close_match
from deployments.ensemble.text.tree import Mapping, Scalar
from deployments.ensemble.text.tree import Sequence as Rows
from deployments.ensemble.workload.model import EXPOSE
from deployments.ensemble.workload.networks import (
    DEFAULT,
    DEFAULT_NETWORK,
    IN_NETWORKS,
    Network,
    NetworkAddressError,
    NetworkAttachment,
    validate_network_addresses,
)
from deployments.ensemble.workload.options import HOST, NO_NETWORK, SHARED_NETWORK

# It stands for the engine's default bridge, on which a deployment would meet the containers of other people.
BRIDGE: Final = Network("network_mode.bridge")
_ORDER = "the engine orders the networks of a container"
_UNSUPPORTED_REASONS = {
    "ipv6_address": ONLY_IPV4,
    "link_local_ips": "a container has one address in each network",
    "mac_address": "the `mac_address` of the service holds for its first network, and others get any",
    "driver_opts": "the network is a bridge with the engine's usual settings",
    "interface_name": _ORDER,
    "priority": _ORDER,
    "gw_priority": _ORDER,
}
_FIELDS = frozenset({"aliases", "ipv4_address", *_UNSUPPORTED_REASONS})


class ProjectNetworks:
    """The networks of a project. `services` are those of all profiles, so that a profile changes no other service."""

    def __init__(self, top: ComposeSection, services: MapOf[str, Mapping]) -> None:
        self._declared = read_declared_networks(top)
        by_name = {**self._declared, BRIDGE.name: BRIDGE}
        used = {
            by_name[name]
            for node in services.values()
            for name in _list_network_names(node)
            if name in by_name
        }
        if len(used) > limits.NETWORKS.most:
            hint = "join some of them, or split the project"
            top.notes.record_error(
                "networks", top.locate_key("networks"), limits.NETWORKS.exceeded_message, hint
            )
        # One network without settings is the usual one, whatever its name. Such a project runs on every site.
        plain = [network for network in used if network == Network(network.name)]
        self._only = plain[0] if len(plain) == len(used) == 1 else None

    def read_attachments(self, service: ComposeSection) -> list[NetworkAttachment]:
        """Return the places of a service in its networks, and note the members that are not carried over."""
        return [
            replace(attachment, network=DEFAULT_NETWORK) if attachment.network == self._only else attachment
            for attachment in self._parse_attachments(service)
        ]

    def _parse_attachments(self, service: ComposeSection) -> Sequence[NetworkAttachment]:
        node, mode = service.take("networks"), service.read_text("network_mode")
        if isinstance(node, Mapping):
            section = service.read_section("networks")
            assert section is not None
            named = {name: (section.locate_key(name), section.read_section(name)) for name in node.items}
        else:
            named = {row.text: (row.mark, None) for row in service.read_scalars("networks")}
        if mode and named:
            message = "`networks` and `network_mode` exclude each other"
            service.notes.record_error(
                service.format_path("networks"),
                service.locate_key("networks"),
                message,
                "leave one of them out",
            )
        if mode in BRIDGE_MODES:
            message = "a network of the deployment stands for the engine's bridge: only services in this mode are in it"
            service.record_difference("network_mode", message)
            return [NetworkAttachment(BRIDGE)]
        if _has_no_own_network(mode):
            return []
        attachments = []
        for name, (mark, settings) in named.items():
            if name not in self._declared:
                hint = f"declare it in the file's `networks`; {suggest_close_match(name, self._declared)}"
                service.notes.record_error(
                    service.format_path("networks"), mark, f"the file has no network {name[:60]!r}", hint
                )
            elif settings is None:
                attachments.append(NetworkAttachment(self._declared[name]))
            else:
                attachments.append(_read_attachment(self._declared[name], settings))
        return attachments or [NetworkAttachment(self._declared[DEFAULT])]


def join_networks(
    part: ComposeSection, service: ComposeService, attachments: Sequence[NetworkAttachment]
) -> None:
    """Put a service into its networks. One that is only in the usual network gets no `in_networks`."""
    if [attachment.network for attachment in attachments] in ([], [DEFAULT_NETWORK]):
        service.aliases += (name for attachment in attachments for name in attachment.aliases)
        return
    service.execution[IN_NETWORKS] = [
        _serialize_attachment(attachment)
        for attachment in sorted(attachments, key=lambda attachment: attachment.network.name)
    ]
    if service.ports and all(attachment.network.internal for attachment in attachments):
        message = "no port is published, as with Docker: all networks of the service are internal"
        part.record_difference("ports", message, "add a network that is not internal")
        inner = (port.target for port in service.ports if port.protocol == "tcp")
        service.execution[EXPOSE] = list(dict.fromkeys([*service.execution.get(EXPOSE, ()), *inner]))
        service.ports = []


def _list_network_names(service: Mapping) -> list[str]:
    """Return the names of the networks that a service is in, without noting anything."""
    mode, node = service.items.get("network_mode"), service.items.get("networks")
    if isinstance(mode, Scalar) and mode.value is not None and mode.text:
        if mode.text in BRIDGE_MODES:
            return [BRIDGE.name]
        return [] if _has_no_own_network(mode.text) else [DEFAULT]
    if isinstance(node, Rows):
        return [row.text for row in node.items if isinstance(row, Scalar)] or [DEFAULT]
    return list(node.items if isinstance(node, Mapping) else ()) or [DEFAULT]


def _has_no_own_network(mode: str) -> bool:
    return mode in (HOST, NO_NETWORK) or mode.startswith((SHARED_NETWORK, "container:"))


def _read_attachment(network: Network, settings: ComposeSection) -> NetworkAttachment:
    aliases = []
    for name in filter(None, settings.read_texts("aliases")):
        if ALIAS.fullmatch(name):
            aliases.append(name)
        else:
            settings.record_difference("aliases", f"{name[:60]!r} is no name for others on the network")
    if address := settings.read_text("ipv4_address"):
        addresses = {"subnet": network.subnet, "ip_range": network.ip_range, "gateway": network.gateway}
        try:
            validate_network_addresses(
                {key: text for key, text in addresses.items() if text} | {"address": address}
            )
        except NetworkAddressError as error:
            settings.notes.record_error(
                settings.format_path("ipv4_address"),
                settings.locate_key("ipv4_address"),
                str(error),
                error.hint,
            )
    settings.report_unread_fields(reasons=_UNSUPPORTED_REASONS, known_fields=_FIELDS)
    return NetworkAttachment(network, tuple(aliases), address)


def _serialize_attachment(attachment: NetworkAttachment) -> dict[str, object]:
    entry = asdict(attachment.network) | {"aliases": list(attachment.aliases), "address": attachment.address}
    return {key: value for key, value in entry.items() if value}
