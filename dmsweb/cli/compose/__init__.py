"""Verbs and words that people know from Docker, Compose and kubectl."""
