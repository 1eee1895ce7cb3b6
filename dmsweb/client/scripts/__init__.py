"""The script form of `run`: finds a script's project, and makes an ordinary task of it."""
