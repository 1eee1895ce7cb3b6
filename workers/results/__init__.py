"""Stores the results of jobs as versions over chunks, and puts them back into containers."""
