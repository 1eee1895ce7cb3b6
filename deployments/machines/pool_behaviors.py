"""The behavior that lists the pool. Its path lies below `plan`, which shows the same bids."""

from typing import Final

from deployments.consent.selectors import resolve_allowed_sites
from deployments.machines.messages import PoolRequest, PoolResponse
from deployments.machines.pool import build_machine_pool, build_site_for_guest, list_lending_sites
from deployments.rules.consent import Machines
from node.actors.registry import Call, behavior

POOL: Final = "/dms/node/deployment/plan/machines"


@behavior(POOL, request=PoolRequest, response=PoolResponse)
def pool_list(call: Call, request: PoolRequest) -> PoolResponse:
    """List the machines of this site and those that other sites lend to it, with their free capacity and prices."""
    if call.invoker.is_guest_account:
        return build_machine_pool(call.invoker, request, [build_site_for_guest(call.invoker)])
    if own_only := resolve_allowed_sites(call.invoker, Machines.ACCEPTED, None).own_only:
        return build_machine_pool(call.invoker, request, own_only=own_only)
    return build_machine_pool(call.invoker, request, list_lending_sites(refresh=request.ask))
