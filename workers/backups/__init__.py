"""Saves the site and its volumes with restic, and proves the backups."""
