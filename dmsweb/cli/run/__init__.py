"""`run`: one command as a deployment, with its input, output and results."""
