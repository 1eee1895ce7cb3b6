"""Lets a shell in the container put secrets into a command, because an ensemble can have them only in variables."""

import re
import shlex
from collections.abc import Sequence
from typing import Final

from deployments.compose.notes import TranslationNotes
from deployments.compose.service import ComposeService
from deployments.ensemble.text.placeholders import SECRET_DELIMITERS

_SECRET: Final = re.compile(f"({SECRET_DELIMITERS[0]}[^{SECRET_DELIMITERS[1]}]*{SECRET_DELIMITERS[1]})")


def wrap_in_shell(arguments: Sequence[str], variables: dict[str, str]) -> list[str]:
    """Return a command that runs the same words. `variables` gets the name of a variable for each secret in them."""

    def quote_piece(piece: str) -> str:
        if not _SECRET.fullmatch(piece):
            return piece and shlex.quote(piece)
        return '"$' + variables.setdefault(piece, f"TEMPLATE_SECRET_{len(variables) + 1}") + '"'

    return [
        "sh",
        "-c",
        " ".join(["exec", *("".join(map(quote_piece, _SECRET.split(word))) or "''" for word in arguments)]),
    ]


def move_secrets_to_variables(service: ComposeService, notes: TranslationNotes) -> None:
    """Move the secrets in the command and in the health check of a service to its variables."""
    execution, variables = service.execution, dict[str, str]()
    arguments = [*execution.get("entrypoint", ()), *execution.get("cmd", ())]
    # An entry point of the image would get `sh` as its argument, and the file does not show whether there is one.
    needs_program = False
    if any(map(_SECRET.search, arguments)):
        needs_program = "entrypoint" not in execution
        if arguments[0].startswith("-"):
            message = f"{service.name[:60]} gives a password to its image's own program as an argument"
            notes.record_error(
                service.path, service.mark, message, "name the program in `command` or `entrypoint`"
            )
        execution.pop("cmd", None)
        execution["entrypoint" if "entrypoint" in execution else "cmd"] = wrap_in_shell(arguments, variables)
    if service.health and any(map(_SECRET.search, service.health.get("exec", ()))):
        service.health["exec"] = wrap_in_shell(service.health["exec"], variables)
    if variables:
        execution.setdefault("environment", []).extend(
            f"{name}={secret}" for secret, name in variables.items()
        )
        message = (
            f"{service.name[:60]} gets the passwords in its commands from `sh`, which its image must have"
        )
        if needs_program:
            message += "; the first word of `command` must be a program, or else name that in `entrypoint`"
        notes.record_difference(service.path, service.mark, message)
