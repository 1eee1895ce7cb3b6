"""The version of CUDA that an image declares, by its tag or its variables.

A driver runs programs of all minor versions of its CUDA, but none of a later major version.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from node.machine.rules.gpus import parse_version

# With this variable, NVIDIA's toolkit skips its own check.
DISABLE_REQUIRE: Final = "NVIDIA_DISABLE_REQUIRE"
_IN_NAME: Final = re.compile(r"\b(?:cuda[-:]?(1[0-9])(?:\.([0-9]{1,2}))?|cu(?:da)?(1[0-9])([0-9]))\b")
_IN_VARIABLE: Final = re.compile(r"(?:CUDA_VERSION=|NVIDIA_REQUIRE_CUDA=cuda>=)([0-9][0-9.]*)")


def find_declared_cuda(
    image: str, environment: Iterable[str], image_environment: Iterable[str] = ()
) -> tuple[int, int] | None:
    """Return the major and minor version; None if the image declares none, or `environment` turns the check off."""
    if {f"{DISABLE_REQUIRE}=1", f"{DISABLE_REQUIRE}=true"}.intersection(environment):
        return None
    if variable := next(filter(None, map(_IN_VARIABLE.match, image_environment)), None):
        return parse_version(variable[1])
    if name := _IN_NAME.search(image.rpartition("/")[2].replace("_", "-")):
        return parse_version(".".join(filter(None, name.groups())))
    return None
