"""Note the members that are kept, but that the owner of a node must allow."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from capabilities.rules.product import DMS
from deployments.rules.confinement import allowances_missing
from deployments.spec.ensemble.document import ensemble_document
from deployments.spec.ensemble.problems import Problem
from deployments.spec.translate.notes import Section, Translation
from node.allowance.rules import AllowanceHint, has_allowance

ALLOW = f"{DMS} allow "


def to_allow(service: Section, key: str, allowance: str) -> None:
    """Note that a member needs an allowance."""
    service.lost(key, f"{key} is kept, but the node's owner must allow it", f"{ALLOW}{allowance}")


def allowance_of(note: Problem) -> str:
    """Return the allowance that a note asks for; empty if it asks for none."""
    return note.hint.removeprefix(ALLOW).partition(", or ")[0] if note.hint.startswith(ALLOW) else ""


def with_one_command(done: Translation, given: Collection[str] = ()) -> Translation:
    """Return a translation without notes on what is `given`. The last of the others has the command for all of them."""
    if done.ensemble is None:
        return done
    missing = allowances_missing(ensemble_document(done.ensemble), given)
    rest = [note for note in done.not_carried if not allowance_of(note)]
    asking = [
        note
        for note in done.not_carried
        if allowance_of(note) and not has_allowance(given, allowance_of(note))
    ]
    if not missing:
        asking = []
    elif len(missing) > 1 and asking:
        hint = f"one command gives all {len(missing)} allowances: {AllowanceHint(whom='').format_command(missing)}"
        asking = [*(replace(note, hint="") for note in asking[:-1]), replace(asking[-1], hint=hint)]
    return replace(done, not_carried=(*rest, *asking))
