"""The name of a project: `COMPOSE_PROJECT_NAME`, else the last `name` of its files, else that of its folder."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Mapping as Variables
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from deployments.spec.ensemble.text.tree import Mapping, Scalar
from deployments.spec.translate.project.interpolation import Unclear, interpolate, layered

VARIABLE = "COMPOSE_PROJECT_NAME"
_UNFIT = re.compile(r"[^a-z0-9_-]+")


@dataclass(frozen=True, slots=True)
class Name:
    """The name of a project as it is written."""

    written: str

    @property
    def plain(self) -> str:
        """The name as compose shortens it."""
        return _UNFIT.sub("", self.written.lower()).strip("_-")

    def added_to(self, variables: Variables[str, str]) -> Variables[str, str]:
        """Return the variables with the one that compose sets to the name."""
        return layered({VARIABLE: self.plain}, variables) if self.plain else variables


def name_of(documents: Sequence[Mapping], variables: Variables[str, str], folder: str) -> Name:
    """Return the name. The documents are as they were read, because their variables may need it."""
    given = ""
    for document in documents:
        node = document.items.get("name")
        if isinstance(node, Scalar) and node.value is not None:
            # The fault is noted when the variables of the whole document are replaced.
            with suppress(Unclear):
                given = interpolate(node.text, variables, set())
    return Name(unicodedata.normalize("NFC", variables.get(VARIABLE) or given or folder))
