"""`uv run` as the judge of `dms run`: random sequences of commands run both ways, in twin folders."""
