"""The users of an image or a volume, as far as a person may know."""

from dataclasses import dataclass, field


@dataclass(slots=True)
class StorageConsumers:
    """The users of an image or a volume: those that a person may see, and the number of the others."""

    allocations: list[str] = field(default_factory=list)
    containers: list[str] = field(default_factory=list)
    later: list[str] = field(default_factory=list)  # in words, such as "the schedule nightly"
    others: int = 0
    # The name of the deployment of each allocation, where it is known.
    deployments: dict[str, str] = field(default_factory=dict)
    # The names, by id, of stopped deployments that would mount the volume again. They do not use it now.
    stopped: dict[str, str] = field(default_factory=dict)

    def __bool__(self) -> bool:
        return bool(self.allocations or self.containers or self.later or self.others)

    def format_names(self, limit: int) -> str:
        """Return the first users and the number of the others, for a sentence."""
        names = [*self.allocations, *(f"the container {name}" for name in self.containers), *self.later][
            :limit
        ]
        if self.others:
            names.append(f"{self.others} other{'s' if self.others > 1 else ''}")
        return ", ".join(names)
