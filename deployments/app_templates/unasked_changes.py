"""Finds what filling in a template again changes, apart from the values that the update gives."""

from collections import Counter


def list_unasked_changes(deployed: str, refreshed: str, updated: str) -> list[str]:
    """Return the lines that an update removes or adds by itself, marked as in a diff.

    `refreshed` is today's template with the earlier values, and `updated` also has the new values. So the result has
    manual edits, new defaults and other changes of the template.
    """
    before, unasked, after = map(_count_lines, (deployed, refreshed, updated))
    removed, added = before - (unasked | after), (unasked & after) - before
    return [*(f"- {line}" for line in removed), *(f"+ {line}" for line in added)]


def _count_lines(text: str) -> Counter[str]:
    """Count the lines, without the first comment, which names the catalogue's commit."""
    return Counter(filter(None, map(str.strip, text.splitlines()[1:])))
