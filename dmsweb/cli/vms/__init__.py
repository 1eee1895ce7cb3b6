"""Virtual machines and their disk images."""
