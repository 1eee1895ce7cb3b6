"""Verbs about people: `people`, `roles`, `team`."""
