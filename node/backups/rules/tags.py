"""The tags of a snapshot. They say all that its row says, so a restored site learns the rows from the repository."""

from collections.abc import Iterable
from dataclasses import asdict, dataclass, fields, replace
from typing import Final, Self

from capabilities.rules.variables import parse_variables

CHANGED: Final = "changed"
CHANGED_WHILE_READ: Final = (
    "its files changed while they were read, so they may be half written or not fit together"
)


@dataclass(frozen=True, slots=True)
class SnapshotTags:
    """`site` and `owner` are DIDs. The snapshot of the site itself has no `node`, `folder` and `name`."""

    site: str = ""
    reason: str = ""
    node: str = ""
    folder: str = ""
    name: str = ""
    owner: str = ""
    incomplete: str = ""

    def mark_as_changed(self) -> Self:
        """Return the tags for a volume that was written to while it was read. A missing dump weighs more."""
        return replace(self, incomplete=self.incomplete or CHANGED)

    def to_restic_tags(self) -> list[str]:
        """Return the tags as restic takes them."""
        return [f"{name}={value}" for name, value in asdict(self).items() if value]

    @classmethod
    def from_restic_tags(cls, tags: Iterable[str]) -> Self:
        """Return what the tags of a snapshot say. Those that other programs have set are ignored."""
        values = parse_variables(tags)
        return cls(**{field.name: values.get(field.name, "") for field in fields(cls)})
