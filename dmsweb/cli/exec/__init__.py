"""`exec`: a command or a terminal in a running allocation."""
