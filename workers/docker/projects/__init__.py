"""Keeps the working folders of jobs on the machine, so that the next run gets only the difference."""
