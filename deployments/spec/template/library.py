"""The templates that the page offers: those of the product in `examples/templates`, the site's own, and catalogues."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.spec.template import catalogue
from deployments.spec.template.catalogue import SIZE_MAX, Card
from deployments.spec.template.compose.form import compose_template
from deployments.spec.template.rules import Template, template

logger = logging.getLogger(__name__)
OURS: Final = Path(__file__).resolve().parents[3] / "examples" / "templates"
# The folder of the site's own templates, below its home.
OWN: Final = "templates"
FORM: Final = ".form.json"
# The file that marks the folder of a repository.
SOURCE: Final = ".source.json"
FIRST: Final = "container"


def templates(own: Path) -> dict[str, Template]:
    """Return the templates by name, but no catalogues. One of the site, below `own`, replaces ours of its name."""
    found: dict[str, Template] = {}
    for folder in (OURS, own, *(sorted(one for one in own.glob("*/") if one.is_dir()))):
        found |= {one.name: one for one in _in(folder)}
    return dict(sorted(found.items(), key=lambda item: (item[0] != FIRST, item[1].title.lower())))


def cards(own: Path) -> list[Card]:
    """Return all templates for a list. Those of catalogues come last."""
    return [*map(Card.of, templates(own).values()), *catalogued(own)]


def catalogued(own: Path) -> list[Card]:
    """Return the templates of all catalogues."""
    listed = (card for source in sorted(own.glob("*/")) for card in catalogue.index_of(source).cards)
    return sorted(listed, key=lambda card: card.title.lower())


def matching(listed: Iterable[Card], search: str) -> list[Card]:
    """Return the cards that have all words of a search. Those that have them in their title come first."""
    words = search.lower().split()

    def has_words(*texts: str) -> bool:
        return all(word in " ".join(texts).lower() for word in words)

    matches = (
        card for card in listed if has_words(card.name, card.title, card.about, card.group, *card.tags)
    )
    return sorted(matches, key=lambda card: not has_words(card.title))


def template_named(own: Path, name: str) -> Template | None:
    """Return a template. That of a catalogue is `CATALOGUE/NAME`, and also `NAME` while no other has that name."""
    if "/" not in name:
        if (ours := templates(own).get(name)) or not name:
            return ours
        meant = [card.name for card in catalogued(own) if card.name.endswith(f"/{name}")]
        name = meant[0] if len(meant) == 1 else ""
    source, _, stem = name.partition("/")
    return (
        catalogue.template_in(own / source, stem)
        if all(map(catalogue.NAME.fullmatch, (source, stem)))
        else None
    )


def logo_file(own: Path, source: str, name: str) -> Path | None:
    """Return the file of a logo in a catalogue."""
    file = own / source / catalogue.FOLDER / name
    names = (source, name.removesuffix(file.suffix))
    is_logo = file.suffix in catalogue.LOGO_TYPES and all(map(catalogue.NAME.fullmatch, names))
    return file if is_logo and file.is_file() else None


def _in(folder: Path) -> Iterator[Template]:
    """Yield the templates in a folder. One that is wrong is left out, and the log says why."""
    for form in sorted(folder.glob(f"*{FORM}")):
        try:
            yield read_template(form)
        except Refusal as refusal:
            logger.warning("the template %s is left out: %s", form, refusal.detail_with_hint)
    # Earlier releases have left the compose files of a repository here. They are not the site's own.
    if not (folder / SOURCE).exists():
        yield from _compose_files(folder)


def _compose_files(folder: Path) -> Iterator[Template]:
    for file in sorted(folder.glob("*.y*ml")):
        if file.suffix not in catalogue.ENDINGS or file.with_suffix(FORM).exists():
            continue
        try:
            text = file.read_text(encoding="utf-8-sig")
        except (OSError, ValueError) as fault:
            logger.warning("the template %s is left out: %s", file, fault)
            continue
        if catalogue.is_compose(text):
            yield compose_template(file.stem, text)


def read_template(form: Path) -> Template:
    """Return the template of a form and the ensemble beside it. Raise Refusal if a file is missing or wrong."""
    name = form.name.removesuffix(FORM)
    text = form.with_name(f"{name}.yaml")
    try:
        if max(form.stat().st_size, text.stat().st_size) > SIZE_MAX:
            raise Refusal("invalid_template", f"{name}: a file is larger than {SIZE_MAX >> 20} MiB")
        fields = json.loads(form.read_text(encoding="utf-8"))
        if not isinstance(fields, dict):
            raise Refusal("invalid_template", f"{name}: the form is no JSON object")
        return template(name, text.read_text(encoding="utf-8"), fields)
    except (OSError, ValueError, RecursionError) as fault:
        raise Refusal("invalid_template", f"{name}: {fault}") from fault
