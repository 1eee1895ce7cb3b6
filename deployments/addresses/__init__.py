"""Ports and web addresses of services: connections, publishing and tokens."""
