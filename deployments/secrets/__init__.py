"""Secrets: named values of a person or a team that containers get. Only generated ones can be read back."""
