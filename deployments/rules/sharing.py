"""The levels at which a deployment is shared."""

from enum import StrEnum


class Level(StrEnum):
    """The rights of a person or a team in a deployment that is shared with them."""

    SEE = "see"
    USE = "use"
    MANAGE = "manage"

    @property
    def words(self) -> str:
        """The name of the level in menus."""
        return LEVEL_LABELS[self]


LEVEL_LABELS = {
    Level.SEE: "see it: state, log and figures",
    Level.USE: "use it: also open its pages, a terminal and its files",
    Level.MANAGE: "manage it: also change, restart, stop, start, publish and delete it",
}
