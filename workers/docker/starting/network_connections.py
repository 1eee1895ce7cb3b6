"""Puts a container that does not run into its networks. Older engines create a container in only one."""

from collections.abc import Mapping

from docker import APIClient

from workers.docker.rules.documents import EndpointSettings


def connect_to_networks(
    client: APIClient, container: str, endpoints: Mapping[str, EndpointSettings], *, anew: bool = False
) -> None:
    """Give the container these ends, by the names of their networks, and no others. A repetition is harmless.

    `anew` replaces those that it has, too: they hold the ids of networks that may have been made again.
    """
    current = client.inspect_container(container)["NetworkSettings"].get("Networks") or {}
    kept = {
        name
        for name in endpoints
        if not anew and name in current and _is_same_endpoint(current[name], endpoints[name])
    }
    for name in current.keys() - kept:
        client.disconnect_container_from_network(container, name, force=True)
    for name in (name for name in endpoints if name not in kept):
        links = [link.partition(":")[::2] for link in endpoints[name].get("Links", ())]
        client.connect_container_to_network(
            container,
            name,
            ipv4_address=_get_fixed_address(endpoints[name]),
            aliases=endpoints[name]["Aliases"],
            links=links,
        )


def _get_fixed_address(desired: EndpointSettings) -> str | None:
    return (desired.get("IPAMConfig") or {}).get("IPv4Address")


def _is_same_endpoint(current: EndpointSettings, desired: EndpointSettings) -> bool:
    return _get_fixed_address(current) == _get_fixed_address(desired) and {*desired["Aliases"]} <= {
        *(current["Aliases"] or ())
    }
