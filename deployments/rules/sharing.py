"""The levels at which a deployment is shared."""

from __future__ import annotations

from enum import StrEnum


class Level(StrEnum):
    """The rights of a person or a team in a deployment that is shared with them."""

    SEE = "see"
    USE = "use"
    MANAGE = "manage"

    @property
    def words(self) -> str:
        """The name of the level in menus."""
        return WORDS[self]

    def covers(self, path: str) -> bool:
        """Say whether the level includes the behavior `path`."""
        return path in PATHS[self]


WORDS = {
    Level.SEE: "see it: state, log and figures",
    Level.USE: "use it: also open its pages, a terminal and its files",
    Level.MANAGE: "manage it: also change, restart, stop, start, publish and delete it",
}
# Each list is complete, and no path includes those below it. A behavior that is in no list is for the owner.
_SEE = (
    "/dms/node/allocation/inbox/health",
    "/dms/node/allocation/inbox/health/register",  # it only compares
    "/dms/node/allocation/inbox/logs",
    "/dms/node/allocation/inbox/stats",
    "/dms/node/allocation/stats",
    "/dms/node/deployment/info",
    "/dms/node/deployment/info/difference",
    "/dms/node/deployment/info/history",
    "/dms/node/deployment/info/move",
    "/dms/node/deployment/info/network",
    "/dms/node/deployment/info/schedule",  # its hours
    "/dms/node/deployment/logs",
    "/dms/node/deployment/manifest",
    "/dms/node/deployment/status",
    "/dms/node/graph",
)
_USE = (
    "/dms/node/allocation/exec",
    "/dms/node/deployment/open",
    "/dms/node/deployment/open/client/end",
    "/dms/node/deployment/open/client/list",
    "/dms/node/deployment/open/client/new",
    "/dms/node/deployment/open/token/list",
    "/dms/node/deployment/open/token/new",
    "/dms/node/deployment/open/token/revoke",
    "/dms/node/volume/files",
)
_MANAGE = (
    "/dms/node/allocation/inbox/start",
    "/dms/node/allocation/restart",
    "/dms/node/allocation/stop",
    "/dms/node/container/stop",
    "/dms/node/deployment/delete",
    "/dms/node/deployment/publish",
    "/dms/node/deployment/schedule/pause",  # its hours
    "/dms/node/deployment/schedule/resume",
    "/dms/node/deployment/share",  # only to read the list: the owner changes it
    "/dms/node/deployment/shutdown",
    "/dms/node/deployment/start",
    "/dms/node/deployment/update",  # `deployments/change/rights.py` limits what the version may use
    "/dms/node/deployment/update/cancel",
    "/dms/node/deployment/update/hook/info",
    "/dms/node/deployment/update/hook/new",
    "/dms/node/deployment/update/hook/remove",
    "/dms/node/deployment/update/hook/renew",
    "/dms/node/deployment/update/plan",
    "/dms/node/deployment/update/promote",
    "/dms/node/deployment/update/rollback",
    "/dms/node/deployment/update/scale",
    "/dms/node/image/delete",
    "/dms/node/vm/stop",
    "/dms/node/volume/delete",
)
PATHS = {
    Level.SEE: frozenset(_SEE),
    Level.USE: frozenset((*_SEE, *_USE)),
    Level.MANAGE: frozenset((*_SEE, *_USE, *_MANAGE)),
}
