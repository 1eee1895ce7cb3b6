"""Leads the lookups of running containers to the router, and back when the router goes.

A container that starts beside a router has it as its first name server, and the engine asks there for each name that it
does not know. The name servers of a running container cannot change, so rules in its namespace translate their address.
"""

import logging
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Final

from workers.executors.base import ExecutorError
from workers.networks.names.connected_containers import ConnectedContainer
from workers.networks.names.tool import NetlinkTool, NetlinkToolError

logger = logging.getLogger(__name__)
AT_ONCE: Final = 4


@dataclass(frozen=True, slots=True)
class DnsRedirect:
    """Lookups go to `server` `instead_of` one name server, or else of all. Without a `server` there is no detour."""

    server: str = ""
    instead_of: str = ""


def choose_dns_redirect(resident: ConnectedContainer, routers: Mapping[str, str]) -> DnsRedirect:
    """Return what a container needs. `routers` has the router's address in each segment, and is empty without one."""
    near = [routers[key] for key in resident.addresses if key in routers]
    if resident.resolver in near:
        return DnsRedirect()
    # The machine's own name servers follow the router.
    others = near or resident.servers[1:]
    return DnsRedirect(others[0], resident.resolver) if others else DnsRedirect()


def needs_router(resident: ConnectedContainer) -> bool:
    """Say whether a running container knows no other name server than the router."""
    return resident.uses_default_dns and resident.servers == (resident.resolver,)


def redirect_lookups(
    tool: NetlinkTool,
    deployment_id: str,
    residents: Iterable[ConnectedContainer],
    routers: Mapping[str, str],
    redirected: Mapping[str, str],
) -> dict[str, str]:
    """Give each container the detour that it needs.

    `redirected` and the result say which ones have one, by their ids.
    """
    dns_clients = [resident for resident in residents if resident.uses_default_dns]
    with ThreadPoolExecutor(AT_ONCE) as pool:
        marks = pool.map(partial(_redirect_container, tool, deployment_id, routers, redirected), dns_clients)
        return {resident.id: mark for resident, mark in zip(dns_clients, marks, strict=True) if mark}


def _redirect_container(
    tool: NetlinkTool,
    deployment_id: str,
    routers: Mapping[str, str],
    redirected: Mapping[str, str],
    resident: ConnectedContainer,
) -> str:
    redirect, before = choose_dns_redirect(resident, routers), redirected.get(resident.id, "")
    mark = f"{redirect.server} {resident.stamp}" if redirect.server else ""
    if mark == before:
        return mark
    try:
        tool.run_in_sidecar(deployment_id, resident.id, ("look_up", redirect.server, redirect.instead_of))
    except ExecutorError as error:
        logger.warning("leading the lookups of the container %s: %s", resident.id[:12], error.detail)
        if not isinstance(error, NetlinkToolError):
            return before  # the container has ended, or the next turn tries again
    return mark
