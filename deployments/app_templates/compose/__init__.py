"""Compose files as templates, written as in the catalogue of Coolify."""
