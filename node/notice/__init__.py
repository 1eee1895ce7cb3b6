"""Notices: what a person is told, and the channels through which it reaches them."""
