"""Simulated GPU machines, for the probe in a test's process and for whole sites."""
