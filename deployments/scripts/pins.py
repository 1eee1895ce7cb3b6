"""The versions that the first start of a job has resolved, and that its later attempts use.

The installer imports this module, so it needs only the standard library of Python 3.8.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final

# The pins reach the installer in one variable, which Linux limits to 128 KiB.
PINS_MAX_CHARACTERS: Final = 64_000
# The packages that belong to one build of PyTorch, and change with it.
BUILD_LIBRARY: Final = re.compile(r"nvidia-.*|cuda-.*|.*triton.*")
_WORD: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._+!-]*")


@dataclass(frozen=True)
class Pins:
    """The version of Python and of each package. `commits` has the commit of each that comes from Git.

    They hold for as long as the job's dependency files have the digest `inputs`. They only narrow the choice among the
    packages that those files ask for, so a machine that reports false ones cannot add a package on the next machine.
    """

    inputs: str
    python: str
    versions: dict[str, str]
    commits: dict[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        pairs = [(self.inputs, self.python), *self.versions.items(), *self.commits.items()]
        if not all(_WORD.fullmatch(word) for pair in pairs for word in pair):
            raise ValueError("a name or a version has a character that packages cannot have")
        if len(repr(self)) > PINS_MAX_CHARACTERS:
            raise ValueError("there are too many packages")
