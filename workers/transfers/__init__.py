"""Copies volumes: a program at each end works on the files, and the host node leads both."""
