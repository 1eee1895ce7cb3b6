"""Volumes: named folders that outlive the deployments that mount them."""
