"""Tokens with which programs reach one private service."""
