"""Runs side by side: what differs between them, and which has the best metric."""
