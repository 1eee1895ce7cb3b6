"""List each member of a compose file that no reader has taken, at any depth.

A reader that forgets a member, or a member of a later specification, thus makes a note and no silent difference.
"""

from deployments.compose.notes import ComposeSection, TranslationNotes
from deployments.compose.project.path_patterns import PAIRS, generalize_path
from deployments.ensemble.problems import join_field_path
from deployments.ensemble.text.tree import Mapping, Sequence, Tree


def report_unread_tree(node: Tree, path: str, notes: TranslationNotes) -> None:
    """Note what is left in a part of the project whose readers are done."""
    readers = notes.readers.get(id(node), ())
    # A note on the whole covers its members, unless a reader went through them one by one.
    if path in notes.listed and not any(reader.finished for reader in readers):
        return
    if isinstance(node, Sequence):
        for index, row in enumerate(node.items):
            report_unread_tree(row, join_field_path(path, index), notes)
    elif isinstance(node, Mapping) and generalize_path(path) not in PAIRS:
        taken = {key for reader in readers for key in reader.taken}
        ComposeSection(notes, path, node, set(taken)).report_unread_fields()
        for key, item in node.items.items():
            if key in taken:
                report_unread_tree(item, join_field_path(path, key), notes)
