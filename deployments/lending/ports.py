"""Reads the ports that listen on this site's machines for the work of other sites."""

from collections.abc import Iterator

from django.db.models import QuerySet

from capabilities.models import Identity
from deployments.lending.messages import GuestPort
from deployments.models import Allocation, Router
from deployments.rules import states
from deployments.selectors import allocations_visible_to
from node.machines.rules.binding import is_loopback


def list_guest_ports(viewer: Identity) -> list[GuestPort]:
    """Return the ports of the guests that the viewer may see, the open ones first."""
    guests = (
        allocations_visible_to(viewer)
        .filter(node__site="", owner__kind=Identity.Kind.PEER)
        .exclude(status__in=states.ALLOCATION_TERMINAL)
    )
    # The replicas of a service share their ports.
    ports = {
        (port.id, port.machine, port.port, port.protocol, port.address): port
        for port in (*_iter_published_ports(guests), *_iter_router_ports(guests))
    }
    return sorted(ports.values(), key=lambda port: (not port.open, port.machine, port.port, port.protocol))


def _iter_published_ports(guests: QuerySet[Allocation]) -> Iterator[GuestPort]:
    for row in guests.exclude(ports=[]).select_related("deployment", "owner", "node"):
        for binding in row.bindings:
            yield GuestPort(
                id=row.deployment_id,
                name=row.deployment.name,
                site=str(row.owner),
                machine=row.node.name,
                service=row.parsed_spec.service,
                port=binding.public,
                protocol=binding.protocol,
                address=binding.address,
                open=not is_loopback(binding.address),
            )


def _iter_router_ports(guests: QuerySet[Allocation]) -> Iterator[GuestPort]:
    routers = Router.objects.filter(deployment__in=guests.values("deployment"))
    for router in routers.select_related("deployment__owner", "node"):
        if (report := router.parsed_report) and report.endpoints:
            yield GuestPort(
                id=router.deployment_id,
                name=router.deployment.name,
                site=str(router.deployment.owner),
                machine=router.node.name,
                service="",
                port=report.endpoints[0].port,
                protocol="udp",
                address="",
                open=True,
            )
