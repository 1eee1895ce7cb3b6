"""Exec sessions: commands that people run inside allocations."""
