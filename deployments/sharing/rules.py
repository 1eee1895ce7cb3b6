"""The levels at which a deployment is shared."""

from __future__ import annotations

from enum import StrEnum

from capabilities.people.rules import BUILT_IN, VIEWER
from capabilities.token.rules.chains import covered

OPEN = "/dms/node/deployment/open"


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
        return covered(PATHS[self], [path])


WORDS = {
    Level.SEE: "see it: state, log and figures",
    Level.USE: "use it: also open its pages, a terminal and its files",
    Level.MANAGE: "manage it: also restart, stop, start and delete it",
}
_SEE = tuple(path for path in BUILT_IN[VIEWER].capabilities if path.startswith("/dms/node/") and path != OPEN)
PATHS = {
    Level.SEE: _SEE,
    Level.USE: (*_SEE, OPEN, "/dms/node/allocation/exec", "/dms/node/volume/files"),
    Level.MANAGE: ("/dms/node",),
}
