"""Remembers what the person was told or asked about the paths of a folder, so that it happens once."""

import os
from collections.abc import Mapping
from pathlib import Path

from dmsweb.client.history.database import History, bound_paths_below


class FolderNotes:
    """The notes of a resolved folder. Each has a topic, a path in the folder, and a value."""

    def __init__(self, history: History, folder: Path) -> None:
        self._history = history
        self._prefix, self._end = bound_paths_below(folder)

    def load(self, topic: str) -> dict[str, str]:
        """Return the values of a topic by path."""
        query = "SELECT path, value FROM notes WHERE path > ? AND path < ? AND topic = ?"
        rows = self._history.query(query, self._prefix, self._end, topic)
        return {os.fsdecode(path.removeprefix(self._prefix)): value for path, value in rows}

    def save(self, topic: str, values: Mapping[str, str]) -> None:
        """Store values by path."""
        rows = [(self._prefix + os.fsencode(path), topic, value) for path, value in values.items()]
        self._history.write("INSERT OR REPLACE INTO notes VALUES (?, ?, ?)", rows)

    def list_new(self, topic: str, values: Mapping[str, str]) -> list[str]:
        """Return the paths whose values are not the stored ones."""
        known = self.load(topic) if values else {}
        return [path for path, value in values.items() if known.get(path) != value]
