"""Plans and reports of private networks, without Django."""
