"""The name of a project: `COMPOSE_PROJECT_NAME`, else the last `name` of its files, else that of its folder."""

import re
import unicodedata
from collections.abc import Mapping as Variables
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from deployments.compose.project.interpolation import InterpolationError, chain_variables, interpolate
from deployments.ensemble.text.tree import Mapping, Scalar

VARIABLE = "COMPOSE_PROJECT_NAME"
_UNFIT = re.compile(r"[^a-z0-9_-]+")


@dataclass(frozen=True, slots=True)
class ProjectName:
    """The name of a project as it is written."""

    written: str

    @property
    def normalized(self) -> str:
        """The name as compose shortens it."""
        return _UNFIT.sub("", self.written.lower()).strip("_-")

    def add_to_variables(self, variables: Variables[str, str]) -> Variables[str, str]:
        """Return the variables with the one that compose sets to the name."""
        return chain_variables({VARIABLE: self.normalized}, variables) if self.normalized else variables


def resolve_project_name(
    documents: Sequence[Mapping], variables: Variables[str, str], folder: str
) -> ProjectName:
    """Return the name. The documents are as they were read, because their variables may need it."""
    declared = ""
    for document in documents:
        node = document.items.get("name")
        if isinstance(node, Scalar) and node.value is not None:
            # The fault is noted when the variables of the whole document are replaced.
            with suppress(InterpolationError):
                declared = interpolate(node.text, variables, set())
    return ProjectName(unicodedata.normalize("NFC", variables.get(VARIABLE) or declared or folder))
