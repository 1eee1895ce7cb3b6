"""Updates and moves in the database: user commands, state changes, and volume transfers."""
