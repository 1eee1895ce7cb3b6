"""Runs a command again whose last job has not finished."""
