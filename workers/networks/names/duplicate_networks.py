"""Finds and removes networks by their name, although Docker before 25 may have two networks of one name.

Such an engine refuses a name only when its first network is complete. So a request that timed out and its repetition
may both succeed. From then on the engine answers each call with that name by "ambiguous".
"""

import logging
from contextlib import suppress
from typing import cast

from docker import APIClient
from docker.errors import APIError, NotFound

from workers.docker.engine import describe_api_error
from workers.docker.rules.documents import Network

logger = logging.getLogger(__name__)


def is_ambiguous_network_error(error: APIError) -> bool:
    """Say whether the engine refused a call because several networks have the name in it."""
    return "is ambiguous" in describe_api_error(error)


def deduplicate_network(client: APIClient, name: str) -> str:
    """Remove the doubles of a network, and return the id of the one that stays; "" if none has the name.

    One with containers stays, or else the oldest, so that two processes choose the same.
    """
    networks = _list_by_name(client, name)
    if len(networks) > 1:
        networks.sort(
            key=lambda network: (not _has_containers(client, network), network["Created"], network["Id"])
        )
    for duplicate in networks[1:]:
        logger.warning("removing the network %s, which is a double of %s", duplicate["Id"][:12], name)
        with suppress(NotFound):
            client.remove_network(duplicate["Id"])
    return str(networks[0]["Id"]) if networks else ""


def inspect_network_by_name(client: APIClient, name: str) -> Network:
    """Return the engine's document of the network, after removing its doubles. NotFound if none has the name."""
    try:
        return cast("Network", client.inspect_network(name))
    except APIError as error:
        if not is_ambiguous_network_error(error):
            raise
    return cast("Network", client.inspect_network(deduplicate_network(client, name) or name))


def remove_networks_by_name(client: APIClient, name: str) -> None:
    """Remove each network that has the name. APIError while one is in use."""
    for network in _list_by_name(client, name):
        with suppress(NotFound):
            client.remove_network(network["Id"])


def _list_by_name(client: APIClient, name: str) -> list[Network]:
    # The filter also finds the networks whose names contain this one.
    return [network for network in client.networks(names=[name]) if network["Name"] == name]


def _has_containers(client: APIClient, network: Network) -> bool:
    return bool(client.containers(all=True, filters={"network": network["Id"]}))
