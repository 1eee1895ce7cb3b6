"""The templates that the page offers: those of the product in `examples/templates`, and the site's own."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from capabilities.rules.refusal import Refusal
from deployments.spec.template.rules import Template, template

logger = logging.getLogger(__name__)
OURS: Final = Path(__file__).resolve().parents[3] / "examples" / "templates"
# The folder of the site's own templates, below its home.
OWN: Final = "templates"
FORM: Final = ".form.json"
SIZE_MAX: Final = 1 << 20
FIRST: Final = "container"


def templates(own: Path) -> dict[str, Template]:
    """Return the templates by name. One of the site, in a folder below `own`, replaces ours of the same name."""
    found: dict[str, Template] = {}
    for folder in (OURS, own, *(sorted(one for one in own.glob("*/") if one.is_dir()))):
        found |= {one.name: one for one in _in(folder)}
    return dict(sorted(found.items(), key=lambda item: (item[0] != FIRST, item[1].title.lower())))


def _in(folder: Path) -> Iterator[Template]:
    """Yield the templates in a folder. One that is wrong is left out, and the log says why."""
    for form in sorted(folder.glob(f"*{FORM}")):
        try:
            yield read_template(form)
        except Refusal as refusal:
            logger.warning("the template %s is left out: %s", form, refusal.told)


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
