"""Put services on ensemble nodes. A project is one node, because its services expect to find each other by name.

Any file of an image may name another service, so only the author knows which services do without each other. They say
it with `x-dms: {node: NAME}`.
"""

from __future__ import annotations

from collections.abc import Sequence

from deployments.ensemble.members.networks import attachments_of
from deployments.ensemble.problems import join
from deployments.translate.naming import mentions
from deployments.translate.notes import Notes
from deployments.translate.service import OWN, Service

_SAME = f"give both the same `{OWN}: {{node: NAME}}`, or none"


def nodes_of(services: Sequence[Service], notes: Notes) -> dict[str, list[Service]]:
    """Return the services of each ensemble node, and note what cannot reach from one node to another."""
    nodes: dict[str, list[Service]] = {}
    for service in services:
        nodes.setdefault(service.node, []).append(service)
    if len(nodes) > 1:
        _check_volumes(services, notes)
        _check_names(services, notes)
    return nodes


def _check_volumes(services: Sequence[Service], notes: Notes) -> None:
    first: dict[str, Service] = {}
    for service in services:
        # A folder of the host is each machine's own, as the author will expect.
        for name in (volume["src"] for volume in service.volumes if not volume["src"].startswith("/")):
            other = first.setdefault(name, service)
            if other.node != service.node:
                said = f"it shares the volume {name} with {other.name[:60]}, which is on another node"
                notes.refuse(join(service.path, OWN), service.mark, said, _SAME)


def _names(service: Service) -> list[str]:
    in_networks = (name for one in attachments_of(service.execution) for name in one.aliases)
    return [*in_networks, *service.aliases, service.name]


def _check_names(services: Sequence[Service], notes: Notes) -> None:
    called = {name.lower(): service for service in services for name in _names(service)}
    for service in services:
        for word in sorted(mentions(service.texts) & called.keys()):
            if called[word].node != service.node:
                said = f"it names {word[:60]}, which is on another node: names do not reach other machines"
                notes.lost(join(service.path, OWN), service.mark, said, _SAME)
