"""Decisions and formats of backups."""
