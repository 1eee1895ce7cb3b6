"""The limits of what the readers of people's files expand. docs/limit-numbers.md lists each, and a refusal quotes it.

A reader counts before it expands, so that a small text cannot cost much time or memory. The limits of a single
document, which a site can change, are `ensemble_max_*` in `capabilities.config.numbers`.
"""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Limit:
    """The largest number of `what` that a reader accepts."""

    most: int
    what: str

    @property
    def exceeded(self) -> str:
        """The words of a refusal."""
        return f"more than {self.most:,} {self.what}"


COMMAND: Final = Limit(131_072, "characters in a command that is written as one text")
# An engine has addresses for only so many networks, and makes one at a time.
NETWORKS: Final = Limit(16, "networks in a deployment")
PLACEHOLDER_ROUNDS: Final = Limit(16, "levels of placeholders in placeholders")

PROJECT_VALUES: Final = Limit(200_000, "values in a compose project with all that it repeats")
PROJECT_FILES: Final = Limit(200, "compose files in a project")
PROJECT_DEPTH: Final = Limit(16, "levels of `extends` or `include`")
PROJECT_COPIES: Final = Limit(1_000, "copies of all services together")
PROJECT_PORTS: Final = Limit(10_000, "ports of all copies together")
PROJECT_NOTES: Final = Limit(10_000, "errors and differences in a compose project")
PROJECT_TEXTS: Final = Limit(700_000, "bytes in all mounted files that become a part of the ensemble")
SERVICE_COPIES: Final = Limit(100, "copies of one service")
SERVICE_GPUS: Final = Limit(64, "GPUs in one entry of a service")
PORT_RANGE: Final = Limit(1_000, "ports in one range")

DEFAULTS_DEPTH: Final = Limit(16, "levels of defaults in defaults")
INSERTED: Final = Limit(65_536, "characters that variables put into one value")
FILE_VARIABLES: Final = Limit(4_194_304, "characters in all values of a file of variables")
TEMPLATE_VARIABLES: Final = Limit(500, "variables and services in a compose file that is a template")

DOCKERFILE_STAGES: Final = Limit(1_000, "stages in a Dockerfile")
DOCKERFILE_ARGUMENTS: Final = Limit(1_000, "arguments with `ARG` in a Dockerfile")
DOCKERFILE_OPTIONS: Final = Limit(100, "options of one instruction of a Dockerfile")


def shell_words(text: str) -> list[str]:
    """Return the words of a command, as a shell parts them. Raise ValueError with what is wrong."""
    # shlex takes square time for a long word, and Linux starts no program with a longer one.
    if len(text) > COMMAND.most:
        raise ValueError(COMMAND.exceeded)
    return shlex.split(text)
