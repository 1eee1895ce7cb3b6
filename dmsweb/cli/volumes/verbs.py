"""The group `volumes`. Each of these modules adds its verbs to it."""

from dmsweb.cli import datasets
from dmsweb.cli.backups.volumes import volume
from dmsweb.cli.volumes import fill, sync

__all__ = ["datasets", "fill", "sync", "volume"]
