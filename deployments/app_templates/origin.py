"""Records the template and values that an ensemble came from, and finds what filling it in again changes.

The origin is the first line of the ensemble. That line is signed for its person. A colleague who may change the text
could otherwise name a secret in it, which the owner's next update would hand to the containers.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass
from typing import Final

from django.core.signing import BadSignature, Signer
from pydantic import TypeAdapter

from deployments.app_templates.rules import Template
from deployments.ensemble.text.editing import dump_yaml_safe_json

_LINE_PREFIX: Final = "# Filled in from "


@dataclass(frozen=True, slots=True)
class TemplateOrigin:
    """A template, and the values that an update keeps. The other fields follow its defaults."""

    template: str
    commit: str
    values: dict[str, str]


def format_origin_line(
    did: str, template: Template, values: Mapping[str, str], typed: Collection[str]
) -> str:
    """Return the line for the values that the person with this DID has given.

    It has those that differ from their defaults, and those of the fields `typed`.
    """
    submitted = {name: values.get(name, "").strip() for name in template.defaults}
    changed = submitted.items() - template.defaults.items()
    kept = {
        name: value for name, value in sorted(submitted.items()) if name in typed or (name, value) in changed
    }
    origin = TemplateOrigin(template.name, template.commit, kept)
    return f"{_LINE_PREFIX}{_make_signer(did).sign(dump_yaml_safe_json(asdict(origin)))}\n"


def find_template_origin(did: str, text: str) -> TemplateOrigin | None:
    """Return the origin of an ensemble; None unless this person has filled in a compose template for it."""
    line = text.partition("\n")[0].rstrip()
    try:
        return TypeAdapter(TemplateOrigin).validate_json(
            _make_signer(did).unsign(line.removeprefix(_LINE_PREFIX))
        )
    except BadSignature, ValueError:
        return None


def _make_signer(did: str) -> Signer:
    return Signer(salt=f"dms.template.{did}")


def list_unasked_changes(deployed: str, refreshed: str, updated: str) -> list[str]:
    """Return the lines that an update removes or adds by itself, marked as in a diff.

    `refreshed` is today's template with the earlier values, and `updated` also has the new values. So the result has
    manual edits, new defaults and other changes of the template.
    """
    before, unasked, after = map(_count_lines, (deployed, refreshed, updated))
    removed, added = before - (unasked | after), (unasked & after) - before
    return [*(f"- {line}" for line in removed), *(f"+ {line}" for line in added)]


def _count_lines(text: str) -> Counter[str]:
    """Count the lines, without the first comment, which names the catalogue's commit."""
    return Counter(filter(None, map(str.strip, text.splitlines()[1:])))
