"""Hooks: secret addresses that apply a deployment again, with fresh images and files."""
