"""The behavior that lists the pool. Its path lies below `plan`, which shows the same bids."""

from __future__ import annotations

from typing import Final

from deployments.placement.consent.rules import Machines
from deployments.placement.consent.selectors import allowed_sites_for
from deployments.placement.pool.lent import lending_sites
from deployments.placement.pool.messages import PoolRequest, PoolResponse
from deployments.placement.pool.selectors import pool_of
from node.actors.registry import Call, behavior

POOL: Final = "/dms/node/deployment/plan/machines"


@behavior(POOL, request=PoolRequest, response=PoolResponse)
def pool_list(call: Call, request: PoolRequest) -> PoolResponse:
    """List the machines of this site and those that other sites lend to it, with their free room and prices."""
    if own_only := allowed_sites_for(call.invoker, Machines.ACCEPTED, None).own_only:
        return pool_of(call.invoker, request, own_only=own_only)
    return pool_of(call.invoker, request, lending_sites(ask=request.ask))
