"""Applies the allowance for the public ports of guests at each start. It may have changed since the placement."""

from deployments.models import Allocation
from deployments.placement.commit import assign_local_ports
from deployments.rules.ports import has_closed_port
from deployments.services.timeline import record_node_notice
from deployments.statements.service_notices import PublicPortsClosed


def update_guest_ports(instance: Allocation) -> None:
    """Open or close the public ports of a guest that is about to start, and tell its owner about closed ones."""
    if not (instance.ports and instance.deployment.site):
        return
    ports = assign_local_ports(instance, [port.public for port in instance.bindings])
    if ports != instance.ports:
        instance.ports = ports
        Allocation.objects.filter(pk=instance.pk).update(ports=ports)
    if has_closed_port(ports):
        record_node_notice(instance, PublicPortsClosed())
