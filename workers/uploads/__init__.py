"""Travelling files on this machine: the store of their chunks, and the folders that containers mount."""
