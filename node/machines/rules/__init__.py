"""Arithmetic and decisions about resources, without Django."""
