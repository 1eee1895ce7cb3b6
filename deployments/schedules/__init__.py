"""Schedules: ensembles that run at certain times, and the hours in which a service runs."""
