"""The computers of people that join a deployment's private network with a WireGuard configuration."""
