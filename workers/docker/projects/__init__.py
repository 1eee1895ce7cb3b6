"""Keeps the working folders of jobs on the machine, so that the next run gets only the difference.

The engine's own copy-on-write would not do: its list of changes walks the whole image and trusts sizes and times, and a
job could not rename an uploaded folder.
"""
