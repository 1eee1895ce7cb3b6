"""The code that a script's job runs: the commit of its project, and the versions of its packages."""

from collections.abc import Mapping
from dataclasses import dataclass

from deployments.scripts.pins import Pins

# The keys in a deployment's `metadata` for the commit, and for whether the project's files differed from it.
COMMIT, UNCOMMITTED = "git_commit", "git_changes"


@dataclass(frozen=True, slots=True)
class JobCode:
    """A job has `pins` once it has started, and a `commit` if its project is in Git."""

    commit: str
    has_changes: bool
    pins: Pins | None

    @classmethod
    def find(cls, metadata: Mapping[str, str], pins: Pins | None) -> JobCode | None:
        """Return what a deployment's metadata and the pins of its task say; None if they say nothing."""
        commit = metadata.get(COMMIT, "")
        return cls(commit, metadata.get(UNCOMMITTED) == "true", pins) if commit or pins else None

    @property
    def requirements(self) -> str:
        """The versions in the form of requirements.txt."""
        versions = self.pins.versions if self.pins else {}
        return "\n".join(f"{name}=={version}" for name, version in versions.items())
