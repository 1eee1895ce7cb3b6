"""List each member of a compose file that no reader has taken, at any depth.

A reader that forgets a member, or a member of a later specification, thus makes a note and no silent difference.
"""

from __future__ import annotations

from deployments.spec.ensemble.problems import join
from deployments.spec.ensemble.text.tree import Mapping, Sequence, Tree
from deployments.spec.translate.notes import Notes, Section
from deployments.spec.translate.project.shape import PAIRS, general_of


def list_unread(node: Tree, path: str, notes: Notes) -> None:
    """Note what is left in a part of the project whose readers are done."""
    readers = notes.readers.get(id(node), ())
    # A note on the whole covers its members, unless a reader went through them one by one.
    if path in notes.listed and not any(reader.finished for reader in readers):
        return
    if isinstance(node, Sequence):
        for index, row in enumerate(node.items):
            list_unread(row, join(path, index), notes)
    elif isinstance(node, Mapping) and general_of(path) not in PAIRS:
        taken = {key for reader in readers for key in reader.taken}
        Section(notes, path, node, set(taken)).rest()
        for key, item in node.items.items():
            if key in taken:
                list_unread(item, join(path, key), notes)
