"""The port of the endpoint, and which of its IP addresses other sites are told."""

import os
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import psutil

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.peers.rules.endpoint import EndpointAddress, extract_socket_host, validate_socket_address
from workers.p2p.port import choose_p2p_port

PORT_FILE: Final = "iroh.port"
# Container bridges come and go with deployments, and no other machine reaches them. A VPN's interface is not listed.
CONTAINER_INTERFACES: Final = ("docker", "br-", "veth", "virbr", "cni", "podman", "dms-")
# More would only make invitations long: connected endpoints exchange all their addresses themselves.
PUBLISHED_MAX: Final = 6


def choose_endpoint_port(file: Path) -> int:
    """Return the port that the operator has set, or else a free one. `file` keeps it, because other sites store it."""
    if os.environ.get("DMS_IROH_PORT"):
        file.write_text(f"{NUMBERS.iroh_port}\n")
        return NUMBERS.iroh_port
    return choose_p2p_port(file, "0.0.0.0", NUMBERS.iroh_port)


def list_announced_addresses() -> list[str]:
    """Return the addresses in DMS_IROH_ANNOUNCE, which a router forwards to the endpoint."""
    texts = os.environ.get("DMS_IROH_ANNOUNCE", "").replace(",", " ").split()
    try:
        return [validate_socket_address(text) for text in texts]
    except Refusal as refusal:
        raise Refusal("bad_setting", f"DMS_IROH_ANNOUNCE: {refusal.detail}", hint=refusal.hint) from None


def select_published_addresses(address: EndpointAddress) -> EndpointAddress:
    """Return the address with the IP addresses that are of use to other sites, those of the router first."""
    interface_by_ip = {
        entry.address: interface for interface, entries in psutil.net_if_addrs().items() for entry in entries
    }

    def is_reachable(socket_address: str) -> bool:
        ip = extract_socket_host(socket_address)
        is_container_bridge = interface_by_ip.get(ip, "").startswith(CONTAINER_INTERFACES)
        return not is_container_bridge and not ip_address(ip).is_link_local

    def rank(socket_address: str) -> tuple[bool, int, str]:
        ip = extract_socket_host(socket_address)
        return ip in interface_by_ip, ip_address(ip).version, socket_address

    published = sorted(filter(is_reachable, address.direct_addresses), key=rank)
    return replace(address, direct_addresses=tuple(published[:PUBLISHED_MAX]))
