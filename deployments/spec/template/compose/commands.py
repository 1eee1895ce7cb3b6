"""Lets a shell in the container put secrets into a command, because an ensemble can have them only in variables."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from typing import Final

from deployments.spec.ensemble.text.placeholders import HELD
from deployments.spec.translate.notes import Notes
from deployments.spec.translate.service import Service

_SECRET: Final = re.compile(f"({HELD[0]}[^{HELD[1]}]*{HELD[1]})")


def through_shell(words: Sequence[str], variables: dict[str, str]) -> list[str]:
    """Return a command that runs the same words. `variables` gets the name of a variable for each secret in them."""

    def written(piece: str) -> str:
        if not _SECRET.fullmatch(piece):
            return piece and shlex.quote(piece)
        return '"$' + variables.setdefault(piece, f"TEMPLATE_SECRET_{len(variables) + 1}") + '"'

    return [
        "sh",
        "-c",
        " ".join(["exec", *("".join(map(written, _SECRET.split(word))) or "''" for word in words)]),
    ]


def move_secrets(service: Service, notes: Notes) -> None:
    """Move the secrets in the command and in the health check of a service to its variables."""
    execution, variables = service.execution, dict[str, str]()
    words = [*execution.get("entrypoint", ()), *execution.get("cmd", ())]
    # An entry point of the image would get `sh` as its argument, and the file does not show whether there is one.
    needs_program = False
    if any(map(_SECRET.search, words)):
        needs_program = "entrypoint" not in execution
        if words[0].startswith("-"):
            said = f"{service.name[:60]} gives a password to its image's own program as an argument"
            notes.refuse(service.path, service.mark, said, "name the program in `command` or `entrypoint`")
        execution.pop("cmd", None)
        execution["entrypoint" if "entrypoint" in execution else "cmd"] = through_shell(words, variables)
    if service.health and any(map(_SECRET.search, service.health.get("exec", ()))):
        service.health["exec"] = through_shell(service.health["exec"], variables)
    if variables:
        execution.setdefault("environment", []).extend(
            f"{name}={secret}" for secret, name in variables.items()
        )
        said = f"{service.name[:60]} gets the passwords in its commands from `sh`, which its image must have"
        if needs_program:
            said += "; the first word of `command` must be a program, or else name that in `entrypoint`"
        notes.lost(service.path, service.mark, said)
