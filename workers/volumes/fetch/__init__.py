"""Fills a volume from the web, in an ordinary task."""
