"""The owners of the secrets, datasets and disk images that stored work names.

They are stored beside the ensemble, not in it: an ensemble travels to other sites, and its text decides whether a
container is replaced.
"""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Final


@dataclass(frozen=True, slots=True)
class NameOwners:
    """For each kind, the names as they were written, each with the `make_owner_key` of its owner."""

    secrets: Mapping[str, str] = field(default_factory=dict)
    datasets: Mapping[str, str] = field(default_factory=dict)
    disk_images: Mapping[str, str] = field(default_factory=dict)

    @classmethod
    def parse(cls, document: Mapping[str, Mapping[str, str]] | None) -> NameOwners:
        """Read the column `name_owners` of a deployment, a schedule or an array."""
        return cls(**document or {})

    def document(self) -> dict[str, dict[str, str]] | None:
        """Return the value for that column."""
        return {kind: owners for kind, owners in asdict(self).items() if owners} or None

    def __or__(self, other: NameOwners) -> NameOwners:
        return NameOwners(
            secrets={**self.secrets, **other.secrets},
            datasets={**self.datasets, **other.datasets},
            disk_images={**self.disk_images, **other.disk_images},
        )


NO_OWNERS: Final = NameOwners()
