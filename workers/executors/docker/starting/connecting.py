"""Puts a container that does not run into its networks. Older engines create a container in only one."""

from __future__ import annotations

from collections.abc import Mapping

from docker import APIClient

from workers.executors.docker.rules.documents import EndpointSettings


def connect(
    client: APIClient, container: str, ends: Mapping[str, EndpointSettings], *, anew: bool = False
) -> None:
    """Give the container these ends, by the names of their networks, and no others. A repetition is harmless.

    `anew` replaces those that it has, too: they hold the ids of networks that may have been made again.
    """
    had = client.inspect_container(container)["NetworkSettings"].get("Networks") or {}
    kept = {name for name in ends if not anew and name in had and _fits(had[name], ends[name])}
    for name in had.keys() - kept:
        client.disconnect_container_from_network(container, name, force=True)
    for name in (name for name in ends if name not in kept):
        links = [link.partition(":")[::2] for link in ends[name].get("Links", ())]
        client.connect_container_to_network(
            container, name, ipv4_address=_address(ends[name]), aliases=ends[name]["Aliases"], links=links
        )


def _address(end: EndpointSettings) -> str | None:
    return (end.get("IPAMConfig") or {}).get("IPv4Address")


def _fits(had: EndpointSettings, end: EndpointSettings) -> bool:
    return _address(had) == _address(end) and {*end["Aliases"]} <= {*(had["Aliases"] or ())}
