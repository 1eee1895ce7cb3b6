"""The data of deployments: volumes with their copies and backups, uploads, images and secrets."""
