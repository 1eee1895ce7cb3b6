"""Backups of volumes, and the recovery from them after the loss of a machine."""
