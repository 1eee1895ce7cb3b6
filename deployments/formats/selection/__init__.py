"""Decides which files of a folder leave their owner's computer. `select.py` has the one function that does."""
