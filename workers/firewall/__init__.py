"""The worker's care for the firewall of its node."""
