"""Datasets: read-only versions of volumes, which many mount by name on any machine."""
