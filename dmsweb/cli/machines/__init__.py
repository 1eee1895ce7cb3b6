"""Verbs about nodes and peers."""
