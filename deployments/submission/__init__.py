"""Accepting work: the submitted file, what it refers to, and the checks that admit it."""
