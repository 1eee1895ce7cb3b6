"""Makes the bridges of guarded networks recognisable, and finds them among the engine's networks.

Such a bridge has a name with the node's prefix, and a latch: the engine makes it without its gateway address, also
after each restart of the machine. It gets the address, and so its way out, only when the table is loaded.
"""

from ipaddress import IPv4Network
from typing import Final

from docker.types import IPAMPool

from workers.docker.engine import Engine
from workers.docker.rules.documents import Network
from workers.firewall import rules

NAME: Final = "com.docker.network.bridge.name"
LATCH: Final = "com.docker.network.bridge.inhibit_ipv4"


def build_latch_options(engine: Engine, node_did: str, network: str, pool: IPAMPool) -> dict[str, str] | None:
    """Return the options of a new guarded network, and name the gateway in its pool. Podman knows neither option."""
    if engine.traits.podman:
        return None
    # Newer engines would give such a bridge no gateway at all.
    pool["Gateway"] = pool["Gateway"] or str(IPv4Network(pool["IPRange"] or pool["Subnet"])[1])
    return {NAME: rules.format_bridge_interface(node_did, network), LATCH: "true"}


def get_latched_gateway(network: Network) -> str:
    """Return the gateway's address with its prefix length if the network has a latch, else ""."""
    if LATCH not in (network.get("Options") or {}):
        return ""
    pool = network["IPAM"]["Config"][0]
    return f"{pool['Gateway']}/{IPv4Network(pool['Subnet']).prefixlen}"


def fetch_bridge_interface(engine: Engine, network: Network) -> str:
    """Return the name of a network's bridge."""
    if not engine.traits.podman:
        return str((network.get("Options") or {}).get(NAME) or f"br-{network['Id'][:12]}")
    client = engine.client()
    response = client.get(
        f"{client.base_url}/v4.0.0/libpod/networks/{network['Id']}/json", timeout=client.timeout
    )
    return str(response.json().get("network_interface") or "")  # empty if it has gone meanwhile
