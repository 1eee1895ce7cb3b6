"""The first line of an ensemble that a compose template has yielded. A later version takes its values from there.

The line is signed for its person. A colleague who may change the text could otherwise name a secret in it, which the
owner's next update would hand to the containers.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass
from typing import Final

from django.core.signing import BadSignature, Signer
from pydantic import TypeAdapter

from deployments.spec.ensemble.text.editing import json_of
from deployments.spec.template.rules import Template

_BEGINNING: Final = "# Filled in from "


@dataclass(frozen=True, slots=True)
class Origin:
    """A template, and the values that an update keeps. The other fields follow its defaults."""

    template: str
    commit: str
    values: dict[str, str]


def origin_line(did: str, template: Template, values: Mapping[str, str], typed: Collection[str]) -> str:
    """Return the line for the values that the person with this DID has given.

    It has those that differ from their defaults, and those of the fields `typed`.
    """
    given = {name: values.get(name, "").strip() for name in template.defaults}
    changed = given.items() - template.defaults.items()
    kept = {name: value for name, value in sorted(given.items()) if name in typed or (name, value) in changed}
    origin = Origin(template.name, template.commit, kept)
    return f"{_BEGINNING}{_signer(did).sign(json_of(asdict(origin)))}\n"


def origin_of(did: str, text: str) -> Origin | None:
    """Return the origin of an ensemble; None unless this person has filled in a compose template for it."""
    line = text.partition("\n")[0].rstrip()
    try:
        return TypeAdapter(Origin).validate_json(_signer(did).unsign(line.removeprefix(_BEGINNING)))
    except (BadSignature, ValueError):
        return None


def _signer(did: str) -> Signer:
    return Signer(salt=f"dms.template.{did}")
