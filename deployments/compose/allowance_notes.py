"""Note the members that are kept, but that the owner of a node must allow."""

from collections.abc import Collection
from dataclasses import replace

from capabilities.rules.product import DMS
from deployments.compose.notes import ComposeSection, Translation
from deployments.ensemble.document import serialize_ensemble
from deployments.rules.confinement import list_missing_allowances
from node.allowances.rules import AllowanceHint, has_allowance

ALLOW = f"{DMS} machines allow "


def record_needed_allowance(service: ComposeSection, key: str, allowance: str) -> None:
    """Note that a member needs an allowance."""
    service.notes.record_difference(
        service.format_path(key),
        service.locate_key(key),
        f"{key} is kept, but the machine's owner must allow it",
        f"{ALLOW}{allowance}",
        needed_allowance=allowance,
    )


def merge_allowance_notes(translation: Translation, granted: Collection[str] = ()) -> Translation:
    """Return a translation without notes on what is `granted`.

    The last of the others has the command for all of them.
    """
    if translation.ensemble is None:
        return translation
    missing = list_missing_allowances(serialize_ensemble(translation.ensemble), granted)
    rest = [note for note in translation.not_carried if not note.needed_allowance]
    allowance_notes = [
        note
        for note in translation.not_carried
        if note.needed_allowance and not has_allowance(granted, note.needed_allowance)
    ]
    if not missing:
        allowance_notes = []
    elif len(missing) > 1 and allowance_notes:
        hint = f"one command gives all {len(missing)} allowances: {AllowanceHint(whom='').format_command(missing)}"
        allowance_notes = [
            *(replace(note, hint="") for note in allowance_notes[:-1]),
            replace(allowance_notes[-1], hint=hint),
        ]
    return replace(translation, not_carried=(*rest, *allowance_notes))
