"""Backups of volumes as people ask for them: save one now, list its snapshots, and restore one."""
