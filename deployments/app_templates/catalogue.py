"""The compose files from a repository, with their logos, their categories and an index for lists."""

import hashlib
import posixpath
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from pydantic import TypeAdapter

from capabilities.rules.text import UndecodableTextError, decode_text_file
from deployments.app_templates.compose.form import build_compose_template
from deployments.app_templates.compose.header import TemplateHeader, parse_template_header, strip_unprintable
from deployments.app_templates.compose.renderer import TemplateAssessment, assess_template
from deployments.app_templates.rules import Template

# Below the folder of a repository.
FOLDER, INDEX = "compose", "index.json"
SIZE_MAX: Final = 1 << 20
NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
ENDINGS: Final = (".yaml", ".yml")
LOGO_TYPES: Final = {
    ".svg": "image/svg+xml",
    ".png": "image/png",
    ".jpg": "image/jpeg",
    ".jpeg": "image/jpeg",
    ".webp": "image/webp",
    ".ico": "image/x-icon",
}
# Returns a file of the repository; None if there is none, or it is too large.
Reader = Callable[[str], bytes | None]

OTHER: Final = "other"
_ALIASES: Final = {
    "ai": "llm mcp ml machine-learning",
    "analytics": "statistics dashboards",
    "automation": "workflow workflows iot",
    "business": "finance helpdesk crm erp ecommerce",
    "communication": "messaging chat email mail social forum",
    "data and storage": "data database databases search storage backup files",
    "development": "api backend ci devtools developer-tools git",
    "media and games": "media games music photos video rss",
    "monitoring": "observability logging",
    "network and security": "network networking proxy vpn dns auth security",
    "productivity": "family health notes office writing",
    "websites": "cms blog documentation wiki",
}
_CATEGORY_BY_GROUP: Final = {
    group: category for category, aliases in _ALIASES.items() for group in (category, *aliases.split())
}


@dataclass(frozen=True, slots=True, kw_only=True)
class TemplateCard:
    """A template in a list. `logo` is the name of a file in the folder of its catalogue."""

    name: str
    title: str
    about: str
    group: str
    tags: tuple[str, ...] = ()
    catalogue: str = ""
    logo: str = ""
    verdict: TemplateAssessment = TemplateAssessment()

    @classmethod
    def from_template(cls, template: Template, logo: str = "") -> TemplateCard:
        """Return the card of a template."""
        return replace(cls.from_outline(template), logo=logo, verdict=assess_template(template))

    @classmethod
    def from_outline(cls, template: Template) -> TemplateCard:
        """Return the card without its verdict, which needs a translation of the file."""
        return cls(
            name=template.name,
            title=template.title,
            about=template.about,
            group=template.group or (OTHER if template.catalogue else "this site"),
            tags=template.head.tags if template.head else (),
            catalogue=template.catalogue,
        )

    @property
    def category(self) -> str:
        """Its place in the gallery. Only the site's own templates can add a category."""
        return find_category(self.group) or (OTHER if self.catalogue else self.group)

    def is_in_group(self, group: str) -> bool:
        """Say whether a filter matches: an empty one, its category, or the group that it declares."""
        return group.lower() in ("", self.category, self.group)


@dataclass(frozen=True, slots=True)
class CatalogueIndex:
    """The templates of one commit. `wrong` says why other files are left out."""

    commit: str = ""
    cards: tuple[TemplateCard, ...] = ()
    wrong: tuple[str, ...] = ()
    # See `Template`. An index of an earlier release lacks it, and its cards were all made so.
    coolify: bool = True


_INDEX: Final = TypeAdapter(CatalogueIndex)


def is_compose(text: str) -> bool:
    """Say whether a text looks like a compose file."""
    return re.search(r"^services:", text, re.MULTILINE) is not None


def load_catalogue_index(source: Path) -> CatalogueIndex:
    """Return the index in the folder of a repository; an empty one if it has none."""
    try:
        return _INDEX.validate_json((source / FOLDER / INDEX).read_bytes())
    except OSError, ValueError:
        return CatalogueIndex()


def find_catalogue_template(source: Path, stem: str) -> Template | None:
    """Return one template in the folder of a repository."""
    try:
        text = (source / FOLDER / f"{stem}.yaml").read_text(encoding="utf-8")
    except OSError:
        return None
    index = load_catalogue_index(source)
    return build_compose_template(stem, text, source.name, index.commit, coolify=index.coolify)


def write_catalogue(source: Path, commit: str, paths: Iterable[str], read: Reader, *, coolify: bool) -> None:
    """Store those of the files that are compose files, and try each."""
    folder = source / FOLDER
    folder.mkdir()
    cards: dict[str, TemplateCard] = {}
    problems, ignored = [], []
    for path in paths:
        stem, content = posixpath.splitext(posixpath.basename(path))[0], read(path)
        try:
            text = decode_text_file(content or b"", keeps_line_ends=True)
        except UndecodableTextError as error:
            problems.append(f"{strip_unprintable(stem)}: line {error.line}: {error}; {error.hint}")
            continue
        head = parse_template_header(text)
        if content is None:
            problems.append(f"{strip_unprintable(stem)}: the file is larger than {SIZE_MAX >> 20} MiB")
        elif not is_compose(text):
            continue
        elif not NAME.fullmatch(stem) or stem in cards:
            problems.append(
                f"{strip_unprintable(path)}: a name has up to 64 letters, digits, _, - and dots, and only one file"
            )
        elif head.ignored:
            ignored.append(stem)
        else:
            (folder / f"{stem}.yaml").write_text(text, encoding="utf-8")
            logo = _write_logo(folder, head, posixpath.dirname(path), read)
            cards[stem] = TemplateCard.from_template(
                build_compose_template(stem, text, source.name, commit, coolify=coolify), logo
            )
    if ignored:
        problems.append(f"{', '.join(ignored)}: withdrawn by the catalogue")
    (folder / INDEX).write_bytes(
        _INDEX.dump_json(CatalogueIndex(commit, tuple(cards.values()), tuple(problems), coolify))
    )


def _write_logo(folder: Path, head: TemplateHeader, beside: str, read: Reader) -> str:
    """Store the logo of a template, and return the name of its file; empty if the repository does not have it."""
    ending = posixpath.splitext(head.logo)[1].lower()
    for base in (beside, "public") if ending in LOGO_TYPES else ():
        if picture := read(posixpath.normpath(posixpath.join(base, head.logo.lstrip("/")))):
            # Many templates share a logo, and browsers keep one by its name.
            file = folder / f"{hashlib.sha256(picture).hexdigest()[:32]}{ending}"
            file.write_bytes(picture)
            return file.name
    return ""


def find_category(group: str) -> str | None:
    """Return the category for the group that a template declares."""
    return _CATEGORY_BY_GROUP.get(group)
