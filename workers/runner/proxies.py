"""Decides how an instance of this site uses the proxies of its machine."""

import re
from collections.abc import Iterator
from typing import Final

from capabilities.models import Identity
from deployments.ensemble.model import AllocationSpec
from deployments.models import Allocation, Deployment
from deployments.versions.selectors import find_readable_ensemble
from workers.executors.order import ProxyGrant

# The machine on which another allocation of the deployment has its public ports.
PEER_HOST: Final = re.compile(r"DMS_\w+_HOST=(.+)")


def get_proxy_grant(allocation: Allocation, network_of: str) -> ProxyGrant:
    """Return the grant of an instance. `network_of` is another deployment whose network it joins, or empty."""
    workload = allocation.parsed_spec.workload
    hosts = {link.rpartition(":")[2] for link in workload.links}
    hosts |= {entry.partition(":")[0] for entry in workload.extra_hosts}
    hosts |= {match[1] for entry in workload.environment if (match := PEER_HOST.fullmatch(entry))}
    # An instance that an update has left alone has an earlier version, without the services that were added.
    deployments = Deployment.objects.filter(pk__in=[allocation.deployment_id, network_of])
    for version_id in {allocation.version_id, *deployments.values_list("version", flat=True)}:
        if ensemble := find_readable_ensemble(version_id):
            for spec in ensemble.allocations.values():
                hosts.update(_list_hosts(spec))
    administrators = Identity.objects.filter(user__is_superuser=True, user__is_active=True)
    return ProxyGrant(
        credentials=administrators.filter(pk=allocation.owner_id).exists(),
        direct_hosts=tuple(sorted(filter(None, hosts))),
    )


def _list_hosts(spec: AllocationSpec) -> Iterator[str]:
    """Yield the names and fixed addresses at which an allocation answers."""
    yield from (spec.service, spec.dns_name, spec.workload.hostname, *spec.workload.network_aliases)
    for attachment in spec.workload.attachments:
        yield from (attachment.address, *attachment.aliases)
