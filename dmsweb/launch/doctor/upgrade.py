"""Check of the steps that follow an upgrade. Each start of the site notes which apply (`dmsweb/setup/upgraded.py`)."""

from __future__ import annotations

import re
import tomllib
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from dmsweb.home import Home
from dmsweb.launch.doctor.check import Check
from dmsweb.launch.processes import table

NAME = "upgrade"
NOTE = ("run", "upgraded.json")
PAGE = "docs/upgrade-steps.md"
COST = "this release treats that differently"
NAMES_SHOWN = 5


@dataclass(frozen=True, slots=True)
class Step:
    """A step for sites that come from `release` or an earlier one. Both texts are Markdown."""

    release: str
    have: str
    do: str
    sign: str = ""


@cache
def steps() -> tuple[Step, ...]:
    """Return all steps, those of the latest release first."""
    declared = tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8"))["steps"]
    return tuple(Step(**{key: " ".join(text.split()) for key, text in one.items()}) for one in declared)


def steps_from(release: str) -> list[Step]:
    """Return the steps for a site that has run `release`."""
    return [step for step in steps() if _numbers(step.release) >= _numbers(release)]


def following(home: Home) -> list[Check]:
    """Return a summary, and a failed check for each step that applies. Return nothing without a recent upgrade."""
    note = table.read_json(home.path(*NOTE))
    if not note:
        return []
    possible = steps_from(note["release"])
    found = [step for step in possible if step.sign in note["signs"]]
    summary = (
        f"from release {note['release']} on {note['day']}; steps that applied at the last start: {len(found)}; "
        f"steps that only you can judge: {sum(not step.sign for step in possible)} ({PAGE})"
    )
    checks = (
        Check(NAME, False, _having(step, note["signs"][step.sign]), COST, _plain(step.do)) for step in found
    )
    return [Check(NAME, True, summary), *checks]


def _having(step: Step, names: list[str]) -> str:
    more = f" and {len(names) - NAMES_SHOWN} more" if len(names) > NAMES_SHOWN else ""
    return f"you have {_plain(step.have)}" + (f": {', '.join(names[:NAMES_SHOWN])}{more}" if names else "")


def _plain(markdown: str) -> str:
    return re.sub(r"\[([^\]]+)\]\([^)]+\)", r"\1", markdown)


def _numbers(release: str) -> list[int]:
    return [int(part) for part in release.split(".")]
