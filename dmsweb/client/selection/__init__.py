"""Applies the rule for what travels to the folders of this computer, and reports what has stayed at home."""
