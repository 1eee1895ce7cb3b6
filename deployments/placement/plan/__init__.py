"""Tells what a deployment would get, before anything is stored."""
