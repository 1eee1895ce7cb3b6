"""Commands that change a deployment, and show its versions."""
