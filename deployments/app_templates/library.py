"""The templates that the page offers: those of the product in `examples/templates`, the site's own, and catalogues."""

import json
import logging
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from capabilities.rules.refusal import Refusal
from capabilities.rules.text import decode_text_file
from deployments.app_templates import catalogue
from deployments.app_templates.catalogue import SIZE_MAX, TemplateCard
from deployments.app_templates.compose.form import build_compose_outline, build_compose_template
from deployments.app_templates.rules import Template, parse_template
from deployments.app_templates.site_index import load_index_entries

logger = logging.getLogger(__name__)
BUILT_IN_FOLDER: Final = Path(__file__).resolve().parents[2] / "examples" / "templates"
# The folder of the site's own templates, below its home.
SITE_TEMPLATES_FOLDER: Final = "templates"
FORM_SUFFIX: Final = ".form.json"
# The file that marks the folder of a repository.
SOURCE_FILE: Final = ".source.json"
FIRST: Final = "container"
# The template that does what `run` does.
JOB: Final = "job"


def load_templates(site_folder: Path) -> dict[str, Template]:
    """Return the templates by name, but no catalogues.

    One of the site, below `site_folder`, replaces ours of its name. Compose files come without their fields, which
    `find_template` and `complete_templates` add.
    """
    by_name: dict[str, Template] = {}
    for folder in (
        BUILT_IN_FOLDER,
        site_folder,
        *(sorted(subfolder for subfolder in site_folder.glob("*/") if subfolder.is_dir())),
    ):
        by_name |= {loaded.name: loaded for loaded in _iter_folder_templates(folder)}
    return dict(sorted(by_name.items(), key=lambda item: (item[0] != FIRST, item[1].title.lower())))


def list_template_cards(site_folder: Path) -> list[TemplateCard]:
    """Return all templates for a list. Those of catalogues come last. See also `add_verdicts`."""
    return [
        *map(TemplateCard.from_outline, load_templates(site_folder).values()),
        *list_catalogue_cards(site_folder),
    ]


def add_verdicts(site_folder: Path, cards: Sequence[TemplateCard]) -> list[TemplateCard]:
    """Return the cards with the verdicts of the site's own compose files. Pass only those that a list shows."""
    entries = load_index_entries(site_folder, load_templates(site_folder), (card.name for card in cards))
    return [
        replace(card, verdict=entries[card.name].verdict) if card.name in entries else card for card in cards
    ]


def complete_templates(site_folder: Path, names: Iterable[str]) -> dict[str, Template]:
    """Return what `load_templates` does, with the fields of the compose files among `names`."""
    templates = load_templates(site_folder)
    entries = load_index_entries(site_folder, templates, names)
    return templates | {
        name: replace(templates[name], fields=entry.fields) for name, entry in entries.items()
    }


def list_catalogue_cards(site_folder: Path) -> list[TemplateCard]:
    """Return the templates of all catalogues."""
    all_cards = (
        card
        for source in sorted(site_folder.glob("*/"))
        for card in catalogue.load_catalogue_index(source).cards
    )
    return sorted(all_cards, key=lambda card: card.title.lower())


def search_template_cards(candidates: Iterable[TemplateCard], search: str) -> list[TemplateCard]:
    """Return the cards that have all words of a search. Those that have them in their title come first."""
    words = search.lower().split()

    def has_words(*texts: str) -> bool:
        return all(word in " ".join(texts).lower() for word in words)

    matches = (
        card for card in candidates if has_words(card.name, card.title, card.about, card.group, *card.tags)
    )
    return sorted(matches, key=lambda card: not has_words(card.title))


def find_template(site_folder: Path, name: str) -> Template | None:
    """Return a template. That of a catalogue is `CATALOGUE/NAME`, and also `NAME` while no other has that name."""
    if "/" not in name:
        if (local := load_templates(site_folder).get(name)) or not name:
            return build_compose_template(name, local.text) if local and local.head else local
        matching_names = [
            card.name for card in list_catalogue_cards(site_folder) if card.name.endswith(f"/{name}")
        ]
        name = matching_names[0] if len(matching_names) == 1 else ""
    source, _, stem = name.partition("/")
    return (
        catalogue.find_catalogue_template(site_folder / source, stem)
        if all(map(catalogue.NAME.fullmatch, (source, stem)))
        else None
    )


def find_logo_file(site_folder: Path, source: str, name: str) -> Path | None:
    """Return the file of a logo in a catalogue."""
    file = site_folder / source / catalogue.FOLDER / name
    names = (source, name.removesuffix(file.suffix))
    is_logo = file.suffix in catalogue.LOGO_TYPES and all(map(catalogue.NAME.fullmatch, names))
    return file if is_logo and file.is_file() else None


def _iter_folder_templates(folder: Path) -> Iterator[Template]:
    """Yield the templates in a folder. One that is wrong is left out, and the log says why."""
    for form in sorted(folder.glob(f"*{FORM_SUFFIX}")):
        try:
            yield read_template(form)
        except Refusal as refusal:
            logger.warning("the template %s is left out: %s", form, refusal.detail_with_hint)
    # Earlier releases have left the compose files of a repository here. They are not the site's own.
    if not (folder / SOURCE_FILE).exists():
        yield from _iter_compose_templates(folder)


def _iter_compose_templates(folder: Path) -> Iterator[Template]:
    for file in sorted(folder.glob("*.y*ml")):
        if file.suffix not in catalogue.ENDINGS or file.with_suffix(FORM_SUFFIX).exists():
            continue
        try:
            text = decode_text_file(file.read_bytes())
        except (OSError, ValueError) as error:
            logger.warning("the template %s is left out: %s", file, error)
            continue
        if catalogue.is_compose(text):
            yield build_compose_outline(file.stem, text)


def read_template(form: Path) -> Template:
    """Return the template of a form and the ensemble beside it. Raise Refusal if a file is missing or wrong."""
    name = form.name.removesuffix(FORM_SUFFIX)
    text = form.with_name(f"{name}.yaml")
    try:
        if max(form.stat().st_size, text.stat().st_size) > SIZE_MAX:
            raise Refusal("invalid_template", f"{name}: a file is larger than {SIZE_MAX >> 20} MiB")
        fields = json.loads(form.read_text(encoding="utf-8"))
        if not isinstance(fields, dict):
            raise Refusal("invalid_template", f"{name}: the form is no JSON object")
        return parse_template(name, text.read_text(encoding="utf-8"), fields)
    except (OSError, ValueError, RecursionError) as error:
        raise Refusal("invalid_template", f"{name}: {error}") from error
