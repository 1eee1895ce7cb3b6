"""Limits on the expansion of people's files. The manual lists each, and a refusal quotes it.

A reader counts before it expands, so that a small text cannot cost much time or memory. The limits of a single
document, which a site can change, are `ensemble_max_*` in `capabilities.config.numbers`.
"""

import shlex
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class ParserLimit:
    """The largest number of `what` that a reader accepts."""

    most: int
    what: str

    @property
    def exceeded_message(self) -> str:
        """The words of a refusal."""
        return f"more than {self.most:,} {self.what}"


COMMAND: Final = ParserLimit(131_072, "characters in a command that is written as one text")
# An engine has addresses for only so many networks, and makes one at a time.
NETWORKS: Final = ParserLimit(16, "networks in a deployment")
PLACEHOLDER_ROUNDS: Final = ParserLimit(16, "levels of placeholders in placeholders")

PROJECT_VALUES: Final = ParserLimit(200_000, "values in a compose project with all that it repeats")
PROJECT_FILES: Final = ParserLimit(200, "compose files in a project")
PROJECT_DEPTH: Final = ParserLimit(16, "levels of `extends` or `include`")
PROJECT_REPLICAS: Final = ParserLimit(1_000, "replicas of all services together")
PROJECT_PORTS: Final = ParserLimit(10_000, "ports of all replicas together")
PROJECT_NOTES: Final = ParserLimit(10_000, "errors and differences in a compose project")
PROJECT_TEXTS: Final = ParserLimit(700_000, "bytes in all mounted files that become a part of the ensemble")
SERVICE_REPLICAS: Final = ParserLimit(100, "replicas of one service")
SERVICE_GPUS: Final = ParserLimit(64, "GPUs in one entry of a service")
PORT_RANGE: Final = ParserLimit(1_000, "ports in one range")

DEFAULTS_DEPTH: Final = ParserLimit(16, "levels of defaults in defaults")
INSERTED: Final = ParserLimit(65_536, "characters that variables put into one value")
FILE_VARIABLES: Final = ParserLimit(4_194_304, "characters in all values of a file of variables")
TEMPLATE_VARIABLES: Final = ParserLimit(500, "variables and services in a compose file that is a template")

DOCKERFILE_STAGES: Final = ParserLimit(1_000, "stages in a Dockerfile")
DOCKERFILE_ARGUMENTS: Final = ParserLimit(1_000, "arguments with `ARG` in a Dockerfile")
DOCKERFILE_OPTIONS: Final = ParserLimit(100, "options of one instruction of a Dockerfile")


def split_shell_command(text: str) -> list[str]:
    """Return the words of a command, as a shell parts them. Raise ValueError with what is wrong."""
    # shlex takes square time for a long word, and Linux starts no program with a longer one.
    if len(text) > COMMAND.most:
        raise ValueError(COMMAND.exceeded_message)
    return shlex.split(text)
