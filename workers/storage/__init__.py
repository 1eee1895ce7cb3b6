"""The data on a node: volumes with their copies and backups, uploads, results and secrets."""
