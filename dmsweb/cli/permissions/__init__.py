"""Verbs about keys, capabilities, behaviors and the audit log."""
