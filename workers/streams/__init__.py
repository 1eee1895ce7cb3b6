"""What people read from running work, or send into it: logs, terminals and ports."""
