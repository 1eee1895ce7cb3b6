"""The steps of an upgrade, from the list that `doctor` uses."""

from __future__ import annotations

from itertools import groupby

from devtools.references.tables import page, table
from dmsweb.launch.doctor.upgrade import load_upgrade_steps

INTRODUCTION = """\
# Steps of an upgrade

Take the steps of your former release, and those of all later ones. `./dms doctor` names a step that is marked *yes* if
it applies to your site. Judge the others yourself. [Upgrade](upgrade.md) has the procedure, and
`python manage.py manual` generates this page."""


def upgrade_page() -> str:
    """Return the page in Markdown."""
    blocks = [INTRODUCTION]
    for release, group in groupby(load_upgrade_steps(), key=lambda step: step.release):
        rows = [(step.have, step.do, "yes" if step.sign else "no") for step in group]
        blocks += [f"## From release {release}", table(("if you have", "do this", "doctor knows"), rows)]
    return page(*blocks)
