"""Leads the lookups of running containers to the router, and back when the router goes.

A container that starts beside a router has it as its first name server, and the engine asks there for each name that it
does not know. The name servers of a running container cannot change, so rules in its namespace translate their address.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Final

from workers.executors.base import ExecutorError
from workers.network.names.residents import Resident
from workers.network.names.tool import Failed, Tool

logger = logging.getLogger(__name__)
AT_ONCE: Final = 4


@dataclass(frozen=True, slots=True)
class Detour:
    """Lookups go to `server` `instead_of` one name server, or else of all. Without a `server` there is no detour."""

    server: str = ""
    instead_of: str = ""


def detour_of(resident: Resident, routers: Mapping[str, str]) -> Detour:
    """Return what a container needs. `routers` has the router's address in each segment, and is empty without one."""
    near = [routers[key] for key in resident.addresses if key in routers]
    if resident.resolver in near:
        return Detour()
    # The machine's own name servers follow the router.
    others = near or resident.servers[1:]
    return Detour(others[0], resident.resolver) if others else Detour()


def needs_router(resident: Resident) -> bool:
    """Say whether a running container knows no other name server than the router."""
    return resident.looks_up and resident.servers == (resident.resolver,)


def lead(
    tool: Tool,
    deployment_id: str,
    residents: Iterable[Resident],
    routers: Mapping[str, str],
    led: Mapping[str, str],
) -> dict[str, str]:
    """Give each container the detour that it needs. `led` and the result say which ones have one, by their ids."""
    asking = [one for one in residents if one.looks_up]
    with ThreadPoolExecutor(AT_ONCE) as pool:
        found = pool.map(partial(_lead, tool, deployment_id, routers, led), asking)
        return {one.id: mark for one, mark in zip(asking, found, strict=True) if mark}


def _lead(
    tool: Tool, deployment_id: str, routers: Mapping[str, str], led: Mapping[str, str], resident: Resident
) -> str:
    detour, before = detour_of(resident, routers), led.get(resident.id, "")
    mark = f"{detour.server} {resident.stamp}" if detour.server else ""
    if mark == before:
        return mark
    try:
        tool.beside(deployment_id, resident.id, ("look_up", detour.server, detour.instead_of))
    except ExecutorError as error:
        logger.warning("leading the lookups of the container %s: %s", resident.id[:12], error.detail)
        if not isinstance(error, Failed):
            return before  # the container has ended, or the next turn tries again
    return mark
