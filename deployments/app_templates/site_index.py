"""The index of the site's own compose files, so that lists parse each file once.

People edit these files at any time, so no command can write the index as it does for a catalogue. Instead a list adds
the entries that it needs, and an entry is valid while its digest matches.
"""

import hashlib
import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from pydantic import TypeAdapter

from capabilities.key.rules.keystore import write_private_file
from capabilities.rules.version import RELEASE
from deployments.app_templates.compose.form import build_compose_template
from deployments.app_templates.compose.renderer import TemplateAssessment, assess_template
from deployments.app_templates.rules import Template, TemplateField

logger = logging.getLogger(__name__)
# The site's storage skips hidden files, so each host has its own index.
INDEX_FILE: Final = ".index.json"


@dataclass(frozen=True, slots=True)
class IndexEntry:
    """The facts about a template that lists show, and that only parsing reveals."""

    fields: tuple[TemplateField, ...]
    verdict: TemplateAssessment


_INDEX: Final = TypeAdapter(dict[str, IndexEntry])


def load_index_entries(
    site_folder: Path, templates: Mapping[str, Template], names: Iterable[str]
) -> dict[str, IndexEntry]:
    """Return the entries for the compose files among `names`. `templates` are all that the site has."""
    digests = {name: _compute_digest(template) for name, template in templates.items() if template.head}
    requested = {name: digests[name] for name in names if name in digests}
    index = _read_index(site_folder) if requested else {}
    added = {
        digest: _build_entry(templates[name]) for name, digest in requested.items() if digest not in index
    }
    if added:
        # Read it again: another request may have added entries while this one parsed.
        index |= _read_index(site_folder) | added
        _write_index(site_folder, {digest: index[digest] for digest in digests.values() if digest in index})
    return {name: index[digest] for name, digest in requested.items()}


def _compute_digest(template: Template) -> str:
    # Another release may read the same text differently.
    content = f"{RELEASE}\0{template.name}\0{template.text}"
    return hashlib.sha256(content.encode(errors="surrogateescape")).hexdigest()


def _build_entry(outline: Template) -> IndexEntry:
    template = build_compose_template(outline.name, outline.text)
    return IndexEntry(template.fields, assess_template(template))


def _read_index(site_folder: Path) -> dict[str, IndexEntry]:
    try:
        return _INDEX.validate_json((site_folder / INDEX_FILE).read_bytes())
    except OSError, ValueError:
        return {}


def _write_index(site_folder: Path, index: dict[str, IndexEntry]) -> None:
    try:
        write_private_file(site_folder / INDEX_FILE, _INDEX.dump_json(index, exclude_defaults=True).decode())
    except (OSError, ValueError) as error:
        logger.warning("cannot store the index of the templates, so lists stay slow: %s", error)
