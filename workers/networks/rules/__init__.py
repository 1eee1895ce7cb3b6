"""Turns a plan into the settings of a router, and its status into a report."""
