"""Removing deployments and what they leave behind."""
