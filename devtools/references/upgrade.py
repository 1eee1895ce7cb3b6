"""The steps of an upgrade, from the list that `doctor` uses."""

from __future__ import annotations

from itertools import groupby

from devtools.references.tables import page, table
from dmsweb.launch.doctor.upgrade import load_upgrade_steps

INTRODUCTION = """\
# Upgrade notes by release

Some upgrades change how a site behaves, and need a step from you. Read the section of the release that you upgrade
from, and all sections above it. [Upgrade](upgrade.md) describes the upgrade itself.

After the upgraded site has started, this command lists the steps that apply to it:

    ./dms doctor

The command detects only the cases that are marked *yes*. Check the other cases yourself."""


def upgrade_page() -> str:
    """Return the page in Markdown."""
    blocks = [INTRODUCTION]
    for release, group in groupby(load_upgrade_steps(), key=lambda step: step.release):
        rows = [(step.have, step.do, "yes" if step.sign else "no") for step in group]
        blocks += [
            f"## From release {release}",
            table(("if you have", "do this", "detected by `doctor`"), rows),
        ]
    return page(*blocks)
