"""Secrets: named values of a person or a team that containers get, and that nobody reads back."""
